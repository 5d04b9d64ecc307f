//! The service-account token and annotations that a provider with `tokenAttributes` gets for a pod (KEP-4412).
//!
//! Upstream: `serviceAccountProvider` in `pkg/credentialprovider/plugin/plugin.go`.

use std::collections::{BTreeMap, BTreeSet};

use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use node_core::spec;
use serde::Deserialize;

use super::ProviderError;

pub type ApiError = Box<dyn std::error::Error + Send + Sync>;

/// Access to the API for reading service accounts and requesting their tokens.
#[dyn_async]
pub trait ServiceAccounts: Sync {
    async fn get(&self, namespace: &str, name: &str) -> Result<ServiceAccount, ApiError>;
    /// Returns a token of the pod's service account that is bound to the pod.
    async fn token(&self, pod: &Pod, audience: &str) -> Result<String, ApiError>;
}

/// The pod for whose image pull a credential provider is asked, with access to service accounts in the API.
#[derive(Clone, Copy)]
pub(in crate::images) struct Requester<'a> {
    pub(in crate::images) pod: &'a Pod,
    pub(in crate::images) accounts: &'a dyn ServiceAccounts,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct TokenAttributes {
    service_account_token_audience: String,
    cache_type: String,
    require_service_account: Option<bool>,
    required_service_account_annotation_keys: Option<Vec<String>>,
    optional_service_account_annotation_keys: Option<Vec<String>>,
}

/// The identity on whose behalf a credential provider runs.
pub(super) enum Subject {
    Node,
    Account(Account),
    /// The credential provider does not apply to this pod, because the pod lacks a service account or a required annotation.
    Nobody,
}

pub(super) struct Account {
    pub(super) uid: String,
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) token: String,
    /// Whether the credential provider's responses are valid only for this service account token, and not for all pods of the service
    /// account.
    pub(super) is_cached_by_token: bool,
}

impl TokenAttributes {
    fn required_keys(&self) -> &[String] {
        let keys = &self.required_service_account_annotation_keys;
        keys.as_deref().unwrap_or_default()
    }

    fn keys(&self) -> impl Iterator<Item = &String> {
        let optional = self.optional_service_account_annotation_keys.iter();
        self.required_keys().iter().chain(optional.flatten())
    }

    pub(super) fn broken_rule(&self) -> Option<&'static str> {
        let mut seen = BTreeSet::new();
        let rules = [
            (
                !self.service_account_token_audience.is_empty(),
                "tokenAttributes.serviceAccountTokenAudience is required",
            ),
            (
                matches!(&*self.cache_type, "Token" | "ServiceAccount"),
                "tokenAttributes.cacheType must be Token or ServiceAccount",
            ),
            (self.require_service_account.is_some(), "tokenAttributes.requireServiceAccount must be true or false"),
            (
                self.require_service_account == Some(true) || self.required_keys().is_empty(),
                "tokenAttributes.requiredServiceAccountAnnotationKeys needs requireServiceAccount: true",
            ),
            (
                self.keys().all(|key| !key.is_empty() && seen.insert(key)),
                "tokenAttributes must list each annotation key once, as required or as optional, and no empty key",
            ),
        ];
        let broken = rules.into_iter().find(|(holds, _)| !holds);
        broken.map(|(_, rule)| rule)
    }

    pub(super) async fn subject(&self, requester: Requester<'_>) -> Result<Subject, ProviderError> {
        let Requester { pod, accounts } = requester;
        let pod_spec = pod.spec.as_ref();
        let name = pod_spec.and_then(|spec| spec.service_account_name.as_deref());
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return Ok(match self.require_service_account {
                Some(true) => Subject::Nobody,
                _ => Subject::Node,
            });
        };
        let account = accounts.get(spec::namespace(pod), name).await;
        let metadata = account.map_err(ProviderError::Account)?.metadata;
        let mut annotations = metadata.annotations.unwrap_or_default();
        let mut required = self.required_keys().iter();
        if !required.all(|key| annotations.contains_key(key)) {
            return Ok(Subject::Nobody);
        }
        annotations.retain(|key, _| self.keys().any(|listed| listed == key));
        let audience = &self.service_account_token_audience;
        let token = accounts.token(pod, audience).await;
        Ok(Subject::Account(Account {
            uid: metadata.uid.unwrap_or_default(),
            annotations,
            token: token.map_err(ProviderError::Token)?,
            is_cached_by_token: self.cache_type == "Token",
        }))
    }
}
