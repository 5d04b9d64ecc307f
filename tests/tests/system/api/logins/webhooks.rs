//! Tests the webhooks for token authentication, authorization, image policy and audit, including while they are down.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{IdentityProvider, contains, eventually};

use super::{WAIT_TIMEOUT, equal, rejected, shows, start, whoami};

#[test]
fn auth_webhook_responses_are_cached_and_an_outage_is_reported() -> Result<()> {
    let hooks = IdentityProvider::start()?;
    let cluster = start(&[
        format!("--authentication-token-webhook-config-file={}", hooks.kubeconfig("tokens")?),
        "--authentication-token-webhook-cache-ttl=1h".into(),
        format!("--authorization-webhook-config-file={}", hooks.kubeconfig("access")?),
        "--authorization-mode=Node,RBAC,Webhook".into(),
    ])?;
    let kubectl = cluster.kubectl()?;
    equal(&whoami(&cluster, "hook:a")?, json!({"username": "hooked", "groups": ["a", "system:authenticated"]}))?;
    rejected(&cluster, "unknown", "invalid bearer token")?;
    ensure!(hooks.received("/tokens").len() == 2, "a response is cached");

    kubectl.run("--as=asked:list:pods. get pods -l app=web --field-selector spec.nodeName!=n")?;
    let review = hooks.received("/access").into_iter().find(|review| review["spec"]["user"] == "asked:list:pods.");
    let spec = json!({"user": "asked:list:pods.", "group": ["system:authenticated"], "resourceAttributes": {
        "namespace": "default", "verb": "list", "version": "v1", "resource": "pods",
        "fieldSelector": {"requirements": [{"key": "spec.nodeName", "operator": "NotIn", "values": ["n"]}]},
        "labelSelector": {"requirements": [{"key": "app", "operator": "In", "values": ["web"]}]},
    }});
    equal(&review.context("the webhook was not asked")?["spec"], spec)?;
    contains(&kubectl.fail("--as=asked:list:pods. get secrets", "")?, "the webhook says so")?;
    contains(&kubectl.run("--as=asked:list:pods. auth can-i list pods")?, "yes")?;
    // Admission asks too: for `escalate`.
    let role = "create role reader --verb=get --resource=secrets";
    contains(
        &kubectl.fail(&format!("--as=asked:create:roles.rbac.authorization.k8s.io {role}"), "")?,
        "not currently held",
    )?;
    kubectl.run(&format!("--as=asked:* {role}"))?;

    hooks.set_down(true);
    whoami(&cluster, "hook:a")?;
    rejected(&cluster, "hook:b", "status 503")?;
    shows(&cluster, "[!]authentication-webhook")?;
    contains(&kubectl.fail("--as=asked:* get nodes", "")?, "status 503")?;
    shows(&cluster, "[!]authorization-webhook")?;
    hooks.set_down(false);
    whoami(&cluster, "hook:b")?;
    kubectl.run("--as=asked:* get nodes").map(drop)
}

#[test]
fn authorization_webhook_that_fails_closed_does_not_lock_out_the_administrator() -> Result<()> {
    let hooks = IdentityProvider::start()?;
    hooks.set_down(true);
    let cluster = start(&[hooks.authorization_config("true")?])?;
    let kubectl = cluster.kubectl()?;
    let version = "--as=jane get --raw /version";
    contains(&kubectl.fail(version, "")?, "Forbidden")?;
    hooks
        .authorization_config("has(request.resourceAttributes) && request.resourceAttributes.subresource == 'exec'")?;
    eventually("the file is reloaded", WAIT_TIMEOUT, || kubectl.run(version))?;
    eventually("the controllers work", WAIT_TIMEOUT, || kubectl.run("get serviceaccount default").map(drop))
}

#[test]
fn configured_admission_plugins_take_effect_and_audit_events_survive_a_webhook_outage() -> Result<()> {
    let hooks = IdentityProvider::start()?;
    let plugins = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": [
        {"name": "ImagePolicyWebhook", "configuration": {"imagePolicy": {"kubeConfigFile": hooks.kubeconfig("images")?}}},
        {"name": "PodSecurity", "configuration": {
            "apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
            "defaults": {"enforce": "baseline", "audit": "restricted"},
        }},
    ]});
    let mut cluster = start(&[
        hooks.flag("admission-control-config-file", plugins)?,
        "--enable-admission-plugins=ImagePolicyWebhook".into(),
        "--disable-admission-plugins=ServiceAccount".into(),
        format!("--audit-webhook-config-file={}", hooks.kubeconfig("audit")?),
        "--audit-webhook-batch-max-wait=200ms".into(),
        "--audit-webhook-initial-backoff=1h".into(),
        "--audit-log-path=".into(),
    ])?;
    let kubectl = cluster.kubectl()?;
    kubectl.run("run a --image=web")?;
    contains(&kubectl.fail("run b --image=banned", "")?, "it is banned")?;
    contains(&kubectl.fail("run c --image=web --privileged", "")?, "violates PodSecurity \"baseline:latest\"")?;
    hooks.set_down(true);
    contains(&kubectl.fail("run d --image=other", "")?, "image policy webhook failed")?;
    shows(&cluster, "[!]audit-webhook ")?;
    hooks.set_down(false);
    cluster.stop()?;
    let lists = hooks.received("/audit");
    let events = lists.iter().filter_map(|list| list["items"].as_array()).flatten();
    let events: Vec<_> = events.filter(|event| event["objectRef"]["resource"] == "pods").collect();
    let codes: Value = events.iter().map(|event| event["responseStatus"]["code"].clone()).collect();
    equal(&codes, json!([201, 403, 403, 403]))?;
    contains(&events[0]["annotations"]["pod-security.kubernetes.io/audit-violations"].to_string(), "restricted:latest")
}
