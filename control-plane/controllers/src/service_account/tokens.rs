//! Manages the legacy tokens of service accounts: fills Secrets of type `kubernetes.io/service-account-token`, and deletes them when their
//! account is gone. Its queue holds the keys of Secrets.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::{Change, DeleteOptions, Informer, ObjectKey, is_conflict, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use parking_lot::Mutex;

use super::{ACCOUNT_NAME, ACCOUNT_UID, TOKEN_TYPE, is_account_token, is_token_of, lists_secret};
use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::support::Meta;

/// The name of the index of token Secrets by namespace and service account.
const BY_ACCOUNT: &str = "by service account";
const CA: &str = "ca.crt";
const NAMESPACE: &str = "namespace";
const TOKEN: &str = "token";

/// The token Secrets that were deleted, but that their ServiceAccounts may still list in `secrets`.
type DeletedSecrets = Mutex<HashMap<ObjectKey, Arc<Secret>>>;

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let secrets = context.informers.secrets(TOKEN_TYPE);
    let accounts = context.informer::<ServiceAccount>();
    secrets.add_index(BY_ACCOUNT, |secret| {
        let account = secret.annotation(ACCOUNT_NAME).filter(|_| is_account_token(secret));
        let key = account.map(|account| format!("{}/{account}", secret.namespace()));
        key.into_iter().collect()
    });
    let deleted = Arc::<DeletedSecrets>::default();
    let (keys, last_seen) = (queue.clone(), deleted.clone());
    secrets.on_change(move |change| {
        if !is_account_token(change.object()) {
            return;
        }
        let key = ObjectKey::of(change.object().as_ref());
        if let Change::Deleted(secret) = change {
            last_seen.lock().insert(key.clone(), secret.clone());
        }
        keys.add(key);
    });
    let (keys, tokens) = (queue.clone(), secrets.clone());
    accounts.on_change(move |change| {
        let replaced = matches!(change, Change::Applied { old: Some(old), new } if old.uid() != new.uid());
        if matches!(change, Change::Deleted(_)) || replaced {
            let account = change.object();
            let key = format!("{}/{}", account.namespace(), account.name());
            for secret in tokens.by_index(BY_ACCOUNT, &key) {
                keys.add(ObjectKey::of(secret.as_ref()));
            }
        }
    });
    Arc::new(Tokens { context: context.clone(), secrets, accounts, deleted })
}

struct Tokens {
    context: Context,
    secrets: Informer<Secret>,
    accounts: Informer<ServiceAccount>,
    deleted: Arc<DeletedSecrets>,
}

#[dyn_async]
impl Controller for Tokens {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let unlisted = self.unlist_deleted(key).await;
        let synced = match self.secrets.get(key) {
            Some(secret) => self.sync_secret(&secret).await,
            None => Ok(()),
        };
        unlisted.and(synced)
    }
}

impl Tokens {
    /// Fills a token Secret, or deletes it if its account does not exist.
    async fn sync_secret(&self, secret: &Secret) -> Outcome {
        let Some(name) = secret.annotation(ACCOUNT_NAME).filter(|n| !n.is_empty()) else {
            return Ok(());
        };
        if !is_account_token(secret) || secret.is_deleting() {
            return Ok(());
        }
        match self.account(secret, name).await? {
            Some(account) => self.fill(secret, &account).await,
            None => self.delete(secret).await,
        }
    }

    /// Returns the service account of a token Secret, if it is still the account for which the token was created. If the informer does not
    /// have the account, it is read from the API, because it may have just been created.
    async fn account(&self, secret: &Secret, name: &str) -> Outcome<Option<Arc<ServiceAccount>>> {
        let is_same = |account: &Arc<ServiceAccount>| is_token_of(secret, account);
        let known = self.accounts.get(&ObjectKey::new(secret.namespace(), name)).filter(is_same);
        if known.is_some() {
            return Ok(known);
        }
        let client = &self.context.client;
        match client.get::<ServiceAccount>(Some(secret.namespace()), name).await {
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
        let options = DeleteOptions { uid: secret.metadata.uid.clone(), ..DeleteOptions::default() };
        let client = &self.context.client;
        match client.delete::<Secret>(Some(secret.namespace()), secret.name(), &options).await {
            Err(status) if !is_conflict(&status) && !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }

    /// Removes the deleted Secret with this key from its ServiceAccount's list of Secrets, even if a new Secret has taken its name.
    /// Otherwise the cleaner of unused tokens would mistake the new Secret for a generated token, because it is listed.
    async fn unlist_deleted(&self, key: &ObjectKey) -> Outcome {
        let Some(secret) = self.deleted.lock().remove(key) else {
            return Ok(());
        };
        let outcome = self.unlist(&secret).await;
        if outcome.is_err() {
            self.deleted.lock().entry(key.clone()).or_insert(secret);
        }
        outcome
    }

    async fn unlist(&self, secret: &Secret) -> Outcome {
        let name = secret.annotation(ACCOUNT_NAME).unwrap_or_default();
        let key = ObjectKey::new(secret.namespace(), name);
        if self.accounts.get(&key).is_none() {
            return Ok(());
        }
        // The informer may not show yet that the account lists the Secret.
        let client = &self.context.client;
        let account = match client.get::<ServiceAccount>(key.namespace(), name).await {
            Err(status) if is_not_found(&status) => return Ok(()),
            result => result?,
        };
        let Some(changed) = without_token(&account, secret) else {
            return Ok(());
        };
        match client.update(&changed).await {
            Err(status) if !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

/// Returns a copy of the ServiceAccount that no longer lists the token `secret`. Returns `None` if the account does not list that Secret,
/// or if the token belongs to another account.
fn without_token(account: &ServiceAccount, secret: &Secret) -> Option<ServiceAccount> {
    if !is_token_of(secret, account) || !lists_secret(account, secret) {
        return None;
    }
    let mut changed = account.clone();
    let listed = changed.secrets.get_or_insert_default();
    listed.retain(|entry| entry.name.as_deref() != Some(secret.name()));
    Some(changed)
}

/// Returns a copy of the token Secret with the cluster's CA certificate and the Secret's namespace added to its data. Returns `None` if its
/// data already has both of them and a token.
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
    use serde_json::json;

    #[test]
    fn a_token_secret_that_has_its_token_ca_and_namespace_is_updated_only_if_the_ca_changes() {
        let mut secret = Secret::default();
        secret.metadata.namespace = Some("ns".into());
        let mut filled = with_surroundings(&secret, "CA").expect("empty");
        let data = filled.data.get_or_insert_default();
        assert_eq!((&data[CA].0[..], &data[NAMESPACE].0[..]), (&b"CA"[..], &b"ns"[..]));
        data.insert(TOKEN.into(), ByteString(b"t".to_vec()));
        assert_eq!(with_surroundings(&filled, "CA"), None);
        let renewed = with_surroundings(&filled, "NEW").and_then(|s| s.data);
        assert_eq!(renewed.expect("another CA")[CA].0, b"NEW");
    }

    #[test]
    fn token_secret_gets_a_missing_ca_and_namespace_but_keeps_a_custom_namespace_value() {
        // Each row has the CA, the namespace and the token of a Secret, and the namespace that is written.
        for (held, expect) in [
            (["CA", "ns", "t"], None),
            (["CA", "custom", "t"], None),
            (["CA", "ns", ""], Some("ns")),
            (["CA", "", "t"], Some("ns")),
            (["", "custom", "t"], Some("custom")),
            (["OLD", "ns", "t"], Some("ns")),
        ] {
            let mut secret = Secret::default();
            secret.metadata.namespace = Some("ns".into());
            for (key, value) in [CA, NAMESPACE, TOKEN].into_iter().zip(held) {
                let data = secret.data.get_or_insert_default();
                data.insert(key.into(), ByteString(value.as_bytes().to_vec()));
            }
            let data = with_surroundings(&secret, "CA").and_then(|filled| filled.data);
            let found = data.as_ref().map(|data| [data[CA].0.as_slice(), data[NAMESPACE].0.as_slice()]);
            let expect = expect.map(|namespace| ["CA".as_bytes(), namespace.as_bytes()]);
            assert_eq!(found, expect, "{held:?}");
        }
    }

    #[test]
    fn a_deleted_token_secret_is_unlisted_only_from_the_service_account_that_owns_it() {
        let account =
            json!({"metadata": {"name": "ci", "uid": "u"}, "secrets": [{"name": "token"}, {"name": "other"}]});
        let account: ServiceAccount = serde_json::from_value(account).expect("an account");
        for (name, owner, uid, is_removed) in [
            ("token", "ci", "u", true),
            ("token", "ci", "", true),
            ("token", "ci", "earlier", false),
            ("token", "deploy", "", false),
            ("unlisted", "ci", "u", false),
        ] {
            let annotations = json!({ACCOUNT_NAME: owner, ACCOUNT_UID: uid});
            let secret = json!({"metadata": {"name": name, "annotations": annotations}});
            let secret: Secret = serde_json::from_value(secret).expect("a secret");
            let found = without_token(&account, &secret).map(|changed| json!(changed.secrets));
            let expect = is_removed.then(|| json!([{"name": "other"}]));
            assert_eq!(found, expect, "{name} {owner} {uid}");
        }
    }
}
