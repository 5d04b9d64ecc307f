//! Manages the legacy tokens of service accounts: fills Secrets of type `kubernetes.io/service-account-token`, and deletes them when their
//! account is gone. Its queue holds the keys of Secrets.

use std::sync::Arc;

use api_client::{Change, DeleteOptions, Informer, ObjectKey, is_conflict, is_not_found};
use async_trait::async_trait;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};

use super::{ACCOUNT_NAME, ACCOUNT_UID, TOKEN_TYPE, is_account_token};
use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::support::Meta;

/// Index: namespace and account of every token Secret.
const BY_ACCOUNT: &str = "by service account";
/// Index: namespace and name of every Secret that an account lists.
const BY_SECRET: &str = "by secret";
const CA: &str = "ca.crt";
const NAMESPACE: &str = "namespace";
const TOKEN: &str = "token";

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let secrets = context.informers.secrets(TOKEN_TYPE);
    let accounts = context.informer::<ServiceAccount>();
    secrets.add_index(BY_ACCOUNT, |secret| {
        let account = secret
            .annotation(ACCOUNT_NAME)
            .filter(|_| is_account_token(secret));
        let key = account.map(|account| format!("{}/{account}", secret.namespace()));
        key.into_iter().collect()
    });
    accounts.add_index(BY_SECRET, |account| {
        let named = account.secrets.iter().flatten();
        named
            .filter_map(|s| Some(format!("{}/{}", account.namespace(), s.name.as_ref()?)))
            .collect()
    });
    let keys = queue.clone();
    secrets.on_change(move |change| {
        if is_account_token(change.object()) {
            keys.add(ObjectKey::of(change.object().as_ref()));
        }
    });
    let (keys, tokens) = (queue.clone(), secrets.clone());
    accounts.on_change(move |change| {
        let replaced =
            matches!(change, Change::Applied { old: Some(old), new } if old.uid() != new.uid());
        if matches!(change, Change::Deleted(_)) || replaced {
            let account = change.object();
            let key = format!("{}/{}", account.namespace(), account.name());
            for secret in tokens.by_index(BY_ACCOUNT, &key) {
                keys.add(ObjectKey::of(secret.as_ref()));
            }
        }
    });
    Arc::new(Tokens {
        context: context.clone(),
        secrets,
        accounts,
    })
}

struct Tokens {
    context: Context,
    secrets: Informer<Secret>,
    accounts: Informer<ServiceAccount>,
}

#[async_trait]
impl Controller for Tokens {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(secret) = self.secrets.get(key) else {
            return self.forget(key).await;
        };
        let Some(name) = secret.annotation(ACCOUNT_NAME).filter(|n| !n.is_empty()) else {
            return Ok(());
        };
        if !is_account_token(&secret) || secret.is_deleting() {
            return Ok(());
        }
        match self.account(&secret, name).await? {
            Some(account) => self.fill(&secret, &account).await,
            None => self.delete(&secret).await,
        }
    }
}

impl Tokens {
    /// Returns the token's service account, if that is still the account for which the token was created. An account that the informer does
    /// not show may be new.
    async fn account(&self, secret: &Secret, name: &str) -> Outcome<Option<Arc<ServiceAccount>>> {
        let uid = secret.annotation(ACCOUNT_UID).filter(|uid| !uid.is_empty());
        let is_same = |account: &Arc<ServiceAccount>| uid.is_none_or(|uid| uid == account.uid());
        let known = self
            .accounts
            .get(&ObjectKey::new(secret.namespace(), name))
            .filter(is_same);
        if known.is_some() {
            return Ok(known);
        }
        let client = &self.context.client;
        match client
            .get::<ServiceAccount>(Some(secret.namespace()), name)
            .await
        {
            Ok(account) => Ok(Some(Arc::new(account)).filter(is_same)),
            Err(status) if is_not_found(&status) => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    async fn fill(&self, secret: &Secret, account: &ServiceAccount) -> Outcome {
        let options = &self.context.options;
        let Some(sign) = &options.sign_account_token else {
            return Ok(());
        };
        let Some(mut filled) = with_surroundings(secret, &options.root_ca_pem) else {
            return Ok(());
        };
        let data = filled.data.get_or_insert_default();
        if data.get(TOKEN).is_none_or(|token| token.0.is_empty()) {
            let token = sign(account, secret).map_err(Error::SignToken)?;
            data.insert(TOKEN.into(), ByteString(token.into_bytes()));
        }
        let annotations = filled.metadata.annotations.get_or_insert_default();
        annotations.insert(ACCOUNT_NAME.into(), account.name().into());
        annotations.insert(ACCOUNT_UID.into(), account.uid().into());
        match self.context.client.update(&filled).await {
            // Changed or gone meanwhile: that brings the key back.
            Err(status) if !is_conflict(&status) && !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }

    async fn delete(&self, secret: &Secret) -> Outcome {
        let options = DeleteOptions {
            uid: secret.metadata.uid.clone(),
            ..DeleteOptions::default()
        };
        let client = &self.context.client;
        match client
            .delete::<Secret>(Some(secret.namespace()), secret.name(), &options)
            .await
        {
            Err(status) if !is_conflict(&status) && !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }

    /// Removes a deleted Secret from the service accounts that list it.
    async fn forget(&self, key: &ObjectKey) -> Outcome {
        for account in self.accounts.by_index(BY_SECRET, &key.to_string()) {
            let mut changed = (*account).clone();
            if let Some(secrets) = &mut changed.secrets {
                secrets.retain(|s| s.name.as_deref() != Some(&key.name));
            }
            match self.context.client.update(&changed).await {
                Err(status) if !is_not_found(&status) => return Err(status.into()),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the Secret with the cluster's CA and its namespace filled in, or `None` if it already has both and a token.
fn with_surroundings(secret: &Secret, root_ca: &str) -> Option<Secret> {
    let held = |key: &str| {
        let data = secret.data.as_ref().and_then(|data| data.get(key));
        data.map_or(&[][..], |value| value.0.as_slice())
    };
    let lacks_ca = !root_ca.is_empty() && held(CA) != root_ca.as_bytes();
    let lacks_namespace = held(NAMESPACE).is_empty();
    if !lacks_ca && !lacks_namespace && !held(TOKEN).is_empty() {
        return None;
    }
    let mut filled = secret.clone();
    let data = filled.data.get_or_insert_default();
    if lacks_ca {
        data.insert(CA.into(), ByteString(root_ca.into()));
    }
    if lacks_namespace {
        data.insert(NAMESPACE.into(), ByteString(secret.namespace().into()));
    }
    Some(filled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filled_token_secret_is_left_alone_until_the_ca_changes() {
        let mut secret = Secret::default();
        secret.metadata.namespace = Some("ns".into());
        let mut filled = with_surroundings(&secret, "CA").expect("empty");
        let data = filled.data.get_or_insert_default();
        assert_eq!(
            (&data[CA].0[..], &data[NAMESPACE].0[..]),
            (&b"CA"[..], &b"ns"[..])
        );
        data.insert(TOKEN.into(), ByteString(b"t".to_vec()));
        assert_eq!(with_surroundings(&filled, "CA"), None);
        let renewed = with_surroundings(&filled, "NEW").and_then(|s| s.data);
        assert_eq!(renewed.expect("another CA")[CA].0, b"NEW");
    }
}
