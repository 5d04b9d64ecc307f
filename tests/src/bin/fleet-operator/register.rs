//! Registers the operator by a server-side apply at each start: its CRD and its webhook configurations.

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::admissionregistration::v1::{MutatingWebhookConfiguration, ValidatingWebhookConfiguration};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::wait::{await_condition, conditions};
use kube::{Client, CustomResourceExt};
use serde_json::{Value, json};

use crate::fleet::{Fleet, GROUP, definition};

pub const SERVICE: &str = "fleet-operator";

/// Registers the test operator's CRD and webhooks, and returns once the API server serves its `Fleet` custom resources.
pub async fn all(client: &Client, namespace: &str, authority: &str) -> Result<()> {
    let at = |path: &str| {
        json!({
            "service": {"name": SERVICE, "namespace": namespace, "path": path},
            "caBundle": STANDARD.encode(authority),
        })
    };
    let ours = PatchParams::apply(SERVICE).force();
    let definitions: Api<CustomResourceDefinition> = Api::all(client.clone());
    let mut wanted = serde_json::to_value(definition()?)?;
    wanted["spec"]["conversion"] = json!({
        "strategy": "Webhook",
        "webhook": {"clientConfig": at("/convert"), "conversionReviewVersions": ["v1"]},
    });
    let name = Fleet::crd_name();
    definitions.patch(name, &ours, &Patch::Apply(&wanted)).await?;
    await_condition(definitions, name, conditions::is_crd_established()).await?;

    let completing: Api<MutatingWebhookConfiguration> = Api::all(client.clone());
    let wanted = configuration("MutatingWebhookConfiguration", &at("/complete"));
    completing.patch(SERVICE, &ours, &Patch::Apply(&wanted)).await?;
    let validating: Api<ValidatingWebhookConfiguration> = Api::all(client.clone());
    let wanted = configuration("ValidatingWebhookConfiguration", &at("/validate"));
    validating.patch(SERVICE, &ours, &Patch::Apply(&wanted)).await?;
    Ok(())
}

fn configuration(kind: &str, at: &Value) -> Value {
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": kind,
        "metadata": {"name": SERVICE},
        "webhooks": [{
            "name": format!("fleets.{GROUP}"),
            "clientConfig": at,
            "rules": [{
                "apiGroups": [GROUP], "apiVersions": ["v1"], "resources": ["fleets"],
                "operations": ["CREATE", "UPDATE"],
            }],
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
        }],
    })
}
