//! Checks those notes of docs/upgrade-notes.md that the cluster's objects can decide. Each note is a function that lists what it affects.

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::{Context, Result};
use api_machinery::ObjectExt;
use futures::future::BoxFuture;
use k8s_openapi::ByteString;
use kube::Client;
use kube::api::{ListParams, Request};
use masters::version::Version;
use serde_json::Value;

/// The number of objects that one request lists.
const PAGE: u32 = 500;
/// The maximum number of affected objects that are named for one note. The rest are only counted.
const MAX_NAMED: usize = 20;
const PULL_SECRET_TYPES: [&str; 2] = ["kubernetes.io/dockerconfigjson", "kubernetes.io/dockercfg"];

/// A change of behaviour that can harm a cluster which is not prepared for it.
struct Note {
    /// The first version with the new behaviour.
    since: Version,
    text: &'static str,
    affected: fn(&Client) -> BoxFuture<'_, Result<Vec<String>>>,
}

const NOTES: [Note; 2] = [
    Note {
        since: Version::new(0, 5, 0),
        text: "an expired CA is no longer trusted, so renew the caBundle of",
        affected: |client| Box::pin(expired_ca_bundles(client)),
    },
    Note {
        since: Version::new(0, 5, 0),
        text: "a pull Secret must have the type kubernetes.io/dockerconfigjson, so create these again",
        affected: |client| Box::pin(ignored_pull_secrets(client)),
    },
];

/// Returns a paragraph for each note of the versions after `from`, up to `to`, that affects the cluster.
pub async fn check(client: &Client, from: &Version, to: &Version) -> Result<Vec<String>> {
    let mut paragraphs = Vec::new();
    for note in NOTES.into_iter().filter(|note| *from < note.since && note.since <= *to) {
        let mut affected = (note.affected)(client).await.context("cannot check the upgrade notes")?;
        if affected.len() > MAX_NAMED {
            let further = affected.split_off(MAX_NAMED).len();
            affected.push(format!("and {further} more"));
        }
        if !affected.is_empty() {
            paragraphs.push(format!("From Xebec {} on, {}:\n  {}", note.since, note.text, affected.join("\n  ")));
        }
    }
    Ok(paragraphs)
}

/// Calls `visit` with each object of the collection at `path`.
async fn each(client: &Client, path: &str, mut visit: impl FnMut(&Value)) -> Result<()> {
    let mut parameters = ListParams::default().limit(PAGE);
    loop {
        let page: Value = client.request(Request::new(path).list(&parameters)?).await?;
        page.list(&["items"]).iter().for_each(&mut visit);
        match page.text(&["metadata", "continue"]) {
            "" => return Ok(()),
            token => parameters = parameters.continue_token(token),
        }
    }
}

async fn expired_ca_bundles(client: &Client) -> Result<Vec<String>> {
    let mut affected = Vec::new();
    for (group, plural) in [
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations"),
        ("admissionregistration.k8s.io", "validatingwebhookconfigurations"),
        ("apiextensions.k8s.io", "customresourcedefinitions"),
        ("apiregistration.k8s.io", "apiservices"),
    ] {
        let visit = |object: &Value| {
            if has_expired_ca_bundle(object, SystemTime::now()) {
                affected.push(format!("{plural}/{}", object.name()));
            }
        };
        each(client, &format!("/apis/{group}/v1/{plural}"), visit).await?;
    }
    Ok(affected)
}

/// Returns whether a webhook configuration, CRD or APIService has a `caBundle` in which every certificate has expired.
fn has_expired_ca_bundle(object: &Value, now: SystemTime) -> bool {
    let webhooks = object.list(&["webhooks"]).iter().map(|webhook| &webhook["clientConfig"]);
    let mut holders = webhooks.chain([&object["spec"], &object["spec"]["conversion"]["webhook"]["clientConfig"]]);
    holders.any(|holder| {
        let bundle: ByteString = serde_json::from_value(holder["caBundle"].clone()).unwrap_or_default();
        let certificates = pki::certificates(&String::from_utf8_lossy(&bundle.0));
        certificates.iter().filter_map(|pem| pki::not_after(pem)).max().is_some_and(|end| end < now)
    })
}

async fn ignored_pull_secrets(client: &Client) -> Result<Vec<String>> {
    let mut used = BTreeSet::new();
    for path in ["/api/v1/pods", "/api/v1/serviceaccounts", "/apis/batch/v1/cronjobs"] {
        each(client, path, |object| used.extend(pull_secrets(object))).await?;
    }
    let mut affected = Vec::new();
    for namespace in BTreeSet::from_iter(used.iter().map(|(namespace, _)| namespace)) {
        let visit = |secret: &Value| {
            let is_used = used.contains(&(namespace.clone(), secret.name().to_owned()));
            if is_used && !PULL_SECRET_TYPES.contains(&secret.text(&["type"])) {
                affected.push(format!("secrets/{} in the namespace {namespace}", secret.name()));
            }
        };
        each(client, &format!("/api/v1/namespaces/{namespace}/secrets"), visit).await?;
    }
    Ok(affected)
}

/// Returns the namespace and name of each pull Secret of a ServiceAccount, pod or CronJob.
fn pull_secrets(object: &Value) -> Vec<(String, String)> {
    let holders = [object, &object["spec"], &object["spec"]["jobTemplate"]["spec"]["template"]["spec"]];
    let references = holders.into_iter().flat_map(|holder| holder.list(&["imagePullSecrets"]));
    references.map(|secret| (object.namespace().to_owned(), secret.text(&["name"]).to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
    fn pull_secrets_are_found_in_service_accounts_pods_and_cron_jobs() {
        let spec = json!({"imagePullSecrets": [{"name": "login"}]});
        let cron_job = json!({"spec": {"jobTemplate": {"spec": {"template": {"spec": spec}}}}});
        for mut object in [json!({"spec": spec}), cron_job, spec] {
            object["metadata"] = json!({"namespace": "shop"});
            assert_eq!(pull_secrets(&object), [("shop".to_owned(), "login".to_owned())]);
        }
    }
}
