//! Service accounts.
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
        vec![format!(
            "metadata.annotations[{MOUNTABLE_SECRETS}]: deprecated in v1.32+; {better}"
        )]
    }
}

/// Of a secret only the name counts; it is in the account's namespace.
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
    fn secrets_are_named_and_no_more() {
        let object =
            json!({"metadata": {"name": "a"}, "secrets": [{"name": "s", "namespace": "other"}]});
        assert_eq!(
            stored(&ServiceAccount, object)["secrets"],
            json!([{"name": "s"}])
        );
    }

    #[test]
    fn the_old_annotation_is_warned_of_once() {
        let object = json!({"metadata": {"annotations": {MOUNTABLE_SECRETS: "true"}}});
        assert_eq!(ServiceAccount.warnings(&object, None).len(), 1);
        assert!(ServiceAccount.warnings(&object, Some(&object)).is_empty());
    }
}
