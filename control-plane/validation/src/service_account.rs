//! The REST strategy of ServiceAccounts.
//!
//! Upstream: `pkg/registry/core/serviceaccount`.

use api_machinery::ObjectExt;
use serde_json::{Value, json};

use super::RestStrategy;
use super::values::each;

const MOUNTABLE_SECRETS: &str = "kubernetes.io/enforce-mountable-secrets";

pub(super) struct ServiceAccount;

impl RestStrategy for ServiceAccount {
    fn prepare_create(&self, object: &mut Value) {
        each(object, "secrets").for_each(keep_name);
    }

    fn prepare_update(&self, object: &mut Value, _old: &Value) {
        each(object, "secrets").for_each(keep_name);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let has = |object: &Value| object.annotation(MOUNTABLE_SECRETS).is_some();
        if !has(object) || old.is_some_and(has) {
            return Vec::new();
        }
        let better = "prefer separate namespaces to isolate access to mounted secrets";
        vec![format!("metadata.annotations[{MOUNTABLE_SECRETS}]: deprecated in v1.32+; {better}")]
    }
}

/// Reduces a service account's reference to a Secret to its name. The Secret is always in the account's namespace.
fn keep_name(secret: &mut Value) {
    let name = secret.text(&["name"]);
    *secret = match name {
        "" => json!({}),
        name => json!({"name": name}),
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::stored;

    #[test]
    fn secret_references_of_a_service_account_keep_only_their_name() {
        let object = json!({"metadata": {"name": "a"}, "secrets": [{"name": "s", "namespace": "other"}]});
        assert_eq!(stored(&ServiceAccount, object)["secrets"], json!([{"name": "s"}]));
    }

    #[test]
    fn mountable_secrets_annotation_causes_a_warning_only_when_it_is_first_set() {
        let object = json!({"metadata": {"annotations": {MOUNTABLE_SECRETS: "true"}}});
        assert_eq!(ServiceAccount.warnings(&object, None).len(), 1);
        assert!(ServiceAccount.warnings(&object, Some(&object)).is_empty());
    }
}
