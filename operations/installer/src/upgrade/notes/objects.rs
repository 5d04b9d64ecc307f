//! Finds the objects that the upgrade notes affect.

use anyhow::Result;
use api_machinery::ObjectExt;
use kube::Client;
use kube::api::{ListParams, Request};
use serde_json::Value;

/// The number of objects that one request lists.
const PAGE: u32 = 500;

/// Calls `visit` with each object of the collection at `path`.
pub async fn each(client: &Client, path: &str, mut visit: impl FnMut(&Value)) -> Result<()> {
    let mut parameters = ListParams::default().limit(PAGE);
    loop {
        let page: Value = match client.request(Request::new(path).list(&parameters)?).await {
            // Without its CRD, a kind has no objects.
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
            page => page?,
        };
        page.list(&["items"]).iter().for_each(&mut visit);
        match page.text(&["metadata", "continue"]) {
            "" => return Ok(()),
            token => parameters = parameters.continue_token(token),
        }
    }
}

/// Returns the names of the objects at `path` for which `is_affected` holds.
pub async fn matching(client: &Client, path: &str, is_affected: impl Fn(&Value) -> bool) -> Result<Vec<String>> {
    let plural = path.rsplit('/').next().unwrap_or(path);
    let mut affected = Vec::new();
    let visit = |object: &Value| {
        if is_affected(object) {
            affected.push(match object.namespace() {
                "" => format!("{plural}/{}", object.name()),
                namespace => format!("{plural}/{} in the namespace {namespace}", object.name()),
            });
        }
    };
    each(client, path, visit).await?;
    Ok(affected)
}

/// Returns whether a policy or a webhook configuration has a rule that matches Services.
pub fn validates_services(object: &Value) -> bool {
    let of_webhooks = object.list(&["webhooks"]).iter().flat_map(|webhook| webhook.list(&["rules"]));
    let mut rules = of_webhooks.chain(object.list(&["spec", "matchConstraints", "resourceRules"]));
    let has = |rule: &Value, field, wanted: &[&str]| {
        rule.list(&[field]).iter().any(|one| wanted.iter().any(|name| one == name))
    };
    rules.any(|rule| {
        has(rule, "apiGroups", &["", "*"]) && has(rule, "resources", &["services", "services/*", "*", "*/*"])
    })
}

pub fn has_older_objects_and_no_webhook(crd: &Value) -> bool {
    crd.list(&["status", "storedVersions"]).len() > 1 && crd["spec"]["conversion"]["strategy"] != "Webhook"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn policy_or_webhook_is_affected_if_it_matches_services() {
        for (group, resource, is_affected) in
            [("", "services", true), ("*", "*", true), ("", "pods", false), ("a.b", "*", false)]
        {
            let rules = json!([{"apiGroups": [group], "resources": [resource]}]);
            for object in [
                json!({"webhooks": [{"rules": rules}]}),
                json!({"spec": {"matchConstraints": {"resourceRules": rules}}}),
            ] {
                assert_eq!(validates_services(&object), is_affected, "{object}");
            }
        }
    }
}
