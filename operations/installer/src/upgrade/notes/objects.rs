//! Finds the objects that the upgrade notes affect.

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::Result;
use api_machinery::ObjectExt;
use ipnet::IpNet;
use k8s_openapi::ByteString;
use kube::Client;
use kube::api::{ListParams, Request};
use serde_json::Value;

/// The number of objects that one request lists.
const PAGE: u32 = 500;
const PULL_SECRET_TYPES: [&str; 2] = ["kubernetes.io/dockerconfigjson", "kubernetes.io/dockercfg"];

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

/// Returns whether a webhook configuration, CRD or APIService has a `caBundle` in which every certificate has expired.
pub fn has_expired_ca_bundle(object: &Value, now: SystemTime) -> bool {
    let webhooks = object.list(&["webhooks"]).iter().map(|webhook| &webhook["clientConfig"]);
    let mut holders = webhooks.chain([&object["spec"], &object["spec"]["conversion"]["webhook"]["clientConfig"]]);
    holders.any(|holder| {
        let bundle: ByteString = serde_json::from_value(holder["caBundle"].clone()).unwrap_or_default();
        let certificates = pki::certificates(&String::from_utf8_lossy(&bundle.0));
        certificates.iter().filter_map(|pem| pki::not_after(pem)).max().is_some_and(|end| end < now)
    })
}

pub async fn ignored_pull_secrets(client: &Client) -> Result<Vec<String>> {
    let mut used = BTreeSet::new();
    for path in ["/api/v1/pods", "/api/v1/serviceaccounts", "/apis/batch/v1/cronjobs"] {
        each(client, path, |object| used.extend(pull_secrets(object))).await?;
    }
    let mut affected = Vec::new();
    for namespace in BTreeSet::from_iter(used.iter().map(|(namespace, _)| namespace)) {
        let is_ignored = |secret: &Value| {
            used.contains(&(namespace.clone(), secret.name().to_owned()))
                && !PULL_SECRET_TYPES.contains(&secret.text(&["type"]))
        };
        affected.extend(matching(client, &format!("/api/v1/namespaces/{namespace}/secrets"), is_ignored).await?);
    }
    Ok(affected)
}

/// Returns the namespace and name of each pull Secret of a ServiceAccount, pod or CronJob.
fn pull_secrets(object: &Value) -> Vec<(String, String)> {
    let holders = [object, &object["spec"], &object["spec"]["jobTemplate"]["spec"]["template"]["spec"]];
    let references = holders.into_iter().flat_map(|holder| holder.list(&["imagePullSecrets"]));
    references.map(|secret| (object.namespace().to_owned(), secret.text(&["name"]).to_owned())).collect()
}

/// Returns the Nodes that have a master's address, but neither its name nor the label that allows that.
pub async fn nodes_at_masters(client: &Client) -> Result<Vec<String>> {
    let masters = admin::member::list(client).await?.members;
    let is_affected = |node: &Value| {
        let others = masters.iter().filter(|master| master.name != node.name());
        let mut addresses = others.filter_map(|master| masters::socket_address(master.api_url.as_deref()?));
        let own = node.list(&["status", "addresses"]).iter().filter(|address| address["type"] == "InternalIP");
        node.label("node-restriction.kubernetes.io/xebec-master").is_none()
            && addresses.any(|api| own.clone().any(|own| own["address"] == api.ip().to_string()))
    };
    matching(client, "/api/v1/nodes", is_affected).await
}

/// Returns the NetworkPolicies that admit DNS queries from the first addresses of a podCIDR, but not from its last.
pub async fn policies_for_resolvers(client: &Client) -> Result<Vec<String>> {
    let mut ranges = Vec::new();
    let visit = |node: &Value| ranges.extend(node.list(&["spec", "podCIDRs"]).iter().filter_map(range));
    each(client, "/api/v1/nodes", visit).await?;
    matching(client, "/apis/networking.k8s.io/v1/networkpolicies", |policy| {
        admits_only_first_addresses(policy, &ranges)
    })
    .await
}

fn range(text: &Value) -> Option<IpNet> {
    text.as_str()?.parse().ok()
}

fn admits_only_first_addresses(policy: &Value, pod_ranges: &[IpNet]) -> bool {
    let may_be_dns = |rule: &&Value| {
        let ports = rule.list(&["ports"]);
        ports.is_empty() || ports.iter().any(|port| port["protocol"] == "UDP")
    };
    let peers = policy.list(&["spec", "ingress"]).iter().filter(may_be_dns).flat_map(|rule| rule.list(&["from"]));
    peers.filter_map(|peer| range(&peer["ipBlock"]["cidr"])).any(|block| {
        pod_ranges.iter().any(|pods| {
            let mut first = pods.hosts().take(2).chain([pods.network()]);
            !block.contains(pods) && first.any(|address| block.contains(&address))
        })
    })
}

/// Returns the `local` PersistentVolumes whose claim one pod uses as read-only, and another as writable.
pub async fn local_volumes_with_both_modes(client: &Client) -> Result<Vec<String>> {
    let mut uses = BTreeSet::new();
    let visit = |pod: &Value| {
        for claim in pod.list(&["spec", "volumes"]).iter().filter_map(|volume| volume.get("persistentVolumeClaim")) {
            uses.insert((format!("{}/{}", pod.namespace(), claim.text(&["claimName"])), claim.flag(&["readOnly"])));
        }
    };
    each(client, "/api/v1/pods", visit).await?;
    let is_affected = |volume: &Value| {
        let claim = &volume["spec"]["claimRef"];
        let claim = format!("{}/{}", claim.text(&["namespace"]), claim.text(&["name"]));
        volume["spec"]["local"].is_object() && uses.contains(&(claim.clone(), true)) && uses.contains(&(claim, false))
    };
    matching(client, "/api/v1/persistentvolumes", is_affected).await
}

/// Returns whether a role grants only one of `update` and `patch` on a subresource of ResourceClaims.
pub fn lacks_a_verb_for_claims(role: &Value) -> bool {
    ["resourceclaims/binding", "resourceclaims/driver"].into_iter().any(|resource| {
        let rules =
            role.list(&["rules"]).iter().filter(|rule| rule.list(&["resources"]).iter().any(|one| one == resource));
        let verbs = Vec::from_iter(rules.flat_map(|rule| rule.list(&["verbs"])).filter_map(Value::as_str));
        let grants = |wanted| verbs.iter().any(|verb| verb.ends_with(wanted));
        grants("update") != grants("patch")
    })
}

pub fn has_bandwidth_limit(pod: &Value) -> bool {
    let names = ["kubernetes.io/ingress-bandwidth", "kubernetes.io/egress-bandwidth"];
    names.into_iter().any(|name| pod["metadata"]["annotations"][name].is_string())
}

pub fn releases_into_another_namespace(chart: &Value) -> bool {
    !["", chart.namespace()].contains(&chart.text(&["spec", "targetNamespace"]))
}

pub fn has_too_many_variables(pod: &Value) -> bool {
    let containers = ["containers", "initContainers"].into_iter().flat_map(|list| pod.list(&["spec", list]));
    containers.map(|container| container.list(&["env"]).len() + container.list(&["envFrom"]).len()).sum::<usize>()
        > 10_000
}

pub fn limits_roles(quota: &Value) -> bool {
    let names = ["count/roles.rbac.authorization.k8s.io", "count/rolebindings.rbac.authorization.k8s.io"];
    names.into_iter().any(|name| quota["spec"]["hard"][name].is_string())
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

    fn certificate(last_year: i32) -> String {
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn ca_bundle_is_affected_only_if_all_its_certificates_have_expired() {
        let [expired, valid] = [2001, 2999].map(certificate);
        for (pem, is_affected) in [(expired.clone(), true), (expired + &valid, false), (String::new(), false)] {
            let holder = json!({"caBundle": ByteString(pem.into_bytes())});
            for object in [
                json!({"webhooks": [{"clientConfig": {}}, {"clientConfig": holder}]}),
                json!({"spec": {"conversion": {"webhook": {"clientConfig": holder}}}}),
                json!({"spec": holder}),
            ] {
                assert_eq!(has_expired_ca_bundle(&object, SystemTime::now()), is_affected, "{object}");
            }
        }
    }

    #[test]
    fn policy_is_affected_if_it_admits_the_start_of_a_pod_range_to_a_resolver() {
        for (block, protocol, is_affected) in [
            ("10.42.1.1/32", "UDP", true),
            ("10.42.1.0/31", "UDP", true),
            ("10.42.1.1/32", "TCP", false),
            ("10.42.0.0/16", "UDP", false),
            ("10.42.1.9/32", "UDP", false),
        ] {
            let rule = json!({"from": [{"ipBlock": {"cidr": block}}], "ports": [{"protocol": protocol}]});
            let policy = json!({"spec": {"ingress": [rule]}});
            assert_eq!(admits_only_first_addresses(&policy, &["10.42.1.0/24".parse().unwrap()]), is_affected, "{rule}");
        }
    }

    #[test]
    fn role_is_affected_if_it_has_one_of_the_two_verbs() {
        for (verbs, is_affected) in
            [(json!(["associated-node:update"]), true), (json!(["update", "patch"]), false), (json!(["*"]), false)]
        {
            let role = json!({"rules": [{"resources": ["resourceclaims/driver"], "verbs": verbs}]});
            assert_eq!(lacks_a_verb_for_claims(&role), is_affected, "{role}");
        }
    }

    #[test]
    fn pull_secrets_are_found_in_service_accounts_pods_and_cron_jobs() {
        let spec = json!({"imagePullSecrets": [{"name": "login"}]});
        let cron_job = json!({"spec": {"jobTemplate": {"spec": {"template": {"spec": spec}}}}});
        for mut object in [json!({"spec": spec}), cron_job, spec] {
            object["metadata"] = json!({"namespace": "shop"});
            assert_eq!(pull_secrets(&object), [("shop".to_owned(), "login".to_owned())]);
        }
    }
}
