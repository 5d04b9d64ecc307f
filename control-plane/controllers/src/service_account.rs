//! The service account controllers. This module creates every namespace's `default` account, which pods use if they name no other. `tokens`
//! fills legacy token Secrets, and `unused_tokens` removes unused auto-generated ones.
//!
//! Upstream: `pkg/controller/serviceaccount`.

mod tokens;
mod unused_tokens;

use std::sync::Arc;

use api_client::{Change, Informer, ObjectKey, is_already_exists};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Namespace, Secret, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::Outcome;
use crate::support::{Meta, is_namespace_terminating};

pub(crate) use tokens::start as start_tokens;
pub(crate) use unused_tokens::start as start_unused_tokens;

const NAME: &str = "default";
/// The annotation on a token Secret with the name of its service account.
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const TOKEN_TYPE: &str = "kubernetes.io/service-account-token";

fn is_account_token(secret: &Secret) -> bool {
    secret.type_.as_deref() == Some(TOKEN_TYPE)
}

/// Returns whether the token was created for this account, and not for another one or for an earlier account of the same name.
fn is_token_of(secret: &Secret, account: &ServiceAccount) -> bool {
    let uid = secret.annotation(ACCOUNT_UID).unwrap_or_default();
    secret.annotation(ACCOUNT_NAME) == Some(account.name()) && (uid.is_empty() || uid == account.uid())
}

/// Returns whether the account's `secrets` name the Secret.
fn lists_secret(account: &ServiceAccount, secret: &Secret) -> bool {
    let mut listed = account.secrets.iter().flatten();
    listed.any(|entry| entry.name.as_deref() == Some(secret.name()))
}

/// Starts the controller that creates default service accounts. Its queue holds the keys of namespaces.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let namespaces = context.informer::<Namespace>();
    let accounts = context.informer::<ServiceAccount>();
    enqueue_on_change(&namespaces, queue);
    let keys = queue.clone();
    accounts.on_change(move |change| {
        if let Change::Deleted(account) = change {
            keys.add(ObjectKey::new("", account.metadata.namespace.clone().unwrap_or_default()));
        }
    });
    Arc::new(ServiceAccounts { context: context.clone(), namespaces, accounts })
}

struct ServiceAccounts {
    context: Context,
    namespaces: Informer<Namespace>,
    accounts: Informer<ServiceAccount>,
}

#[dyn_async]
impl Controller for ServiceAccounts {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let exists = self.accounts.get(&ObjectKey::new(&key.name, NAME)).is_some();
        if exists || !is_active_namespace(self.namespaces.get(key).as_deref()) {
            return Ok(());
        }
        let account = ServiceAccount {
            metadata: ObjectMeta {
                name: Some(NAME.into()),
                namespace: Some(key.name.clone()),
                ..ObjectMeta::default()
            },
            ..ServiceAccount::default()
        };
        match self.context.client.post::<ServiceAccount>(Some(&key.name), "", "", &account).await {
            Err(status) if !is_already_exists(&status) && !is_namespace_terminating(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

/// Returns whether the namespace exists and is not terminating, so that objects can be created in it.
pub(crate) fn is_active_namespace(namespace: Option<&Namespace>) -> bool {
    namespace.is_some_and(|namespace| {
        let phase = namespace.status.as_ref().and_then(|s| s.phase.as_deref());
        namespace.metadata.deletion_timestamp.is_none() && phase != Some("Terminating")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_an_active_namespace_gets_a_default_account() {
        let deleted = Some("2026-01-01T00:00:00Z");
        for (phase, deleted, expect) in
            [("Active", None, true), ("Terminating", None, false), ("Terminating", deleted, false)]
        {
            let namespace = json!({"metadata": {"deletionTimestamp": deleted}, "status": {"phase": phase}});
            let namespace: Namespace = serde_json::from_value(namespace).expect("a namespace");
            assert_eq!(is_active_namespace(Some(&namespace)), expect, "{phase}");
        }
        assert!(!is_active_namespace(None));
    }
}
