//! Enforces the annotation `kubernetes.io/enforce-mountable-secrets`: the pods of a service account that has it may use only the Secrets
//! that the account lists.

use api_machinery::{ObjectExt, Reference, Referent};
use serde_json::Value;

use api_machinery::pod_references;

const ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";
const EPHEMERAL: &str = "ephemeralContainers";
/// The fields of a pod spec that list containers, each with the name that upstream's error messages use for such a container.
const CONTAINERS: [(&str, &str); 3] =
    [("initContainers", "init container"), ("containers", "container"), (EPHEMERAL, "ephemeral container")];

/// The part of a pod whose Secret references are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Whole,
    /// Only the Secret references of the pod's ephemeral containers are checked. The rest of the pod was checked when it was created.
    EphemeralContainers,
}

/// Checks that the given part of the pod uses only Secrets that its service account lists.
///
/// # Errors
///
/// Returns a message about the first Secret that is not listed.
pub(super) fn check(account: &Value, pod: &Value, part: Part) -> Result<(), String> {
    let annotation = account.text(&["metadata", "annotations", ANNOTATION]);
    if api_machinery::parse_bool(annotation) != Some(true) {
        return Ok(());
    }
    let mut rejection = None;
    pod_references(Referent::Secret).any(pod, &mut |secret| {
        let is_ephemeral = secret.path_steps().any(|(field, _)| field == EPHEMERAL);
        if part == Part::Whole || is_ephemeral {
            rejection = refuse(account, pod, &secret);
        }
        rejection.is_some()
    });
    rejection.map_or(Ok(()), Err)
}

fn refuse(account: &Value, pod: &Value, secret: &Reference<'_, '_>) -> Option<String> {
    let (wanted, by) = (secret.name, account.name());
    let lists = |field: &str| {
        let mut listed = account.list(&[field]).iter();
        listed.any(|s| s.text(&["name"]) == wanted)
    };
    let within = |list: &str| {
        let mut steps = secret.path_steps();
        steps.find_map(|(field, value)| (field == list).then(|| value.text(&["name"])))
    };
    if within("imagePullSecrets").is_some() {
        if lists("imagePullSecrets") {
            return None;
        }
        let mut secrets = pod.list(&["spec", "imagePullSecrets"]).iter();
        let index = secrets.position(|s| s.text(&["name"]) == wanted)?;
        return Some(format!(
            "imagePullSecrets[{index}].name=\"{wanted}\" is not allowed because service account {by} does not reference \
             that imagePullSecret"
        ));
    }
    if lists("secrets") {
        return None;
    }
    let container = CONTAINERS.iter().find_map(|(list, called)| {
        let name = within(list)?;
        let variable = within("env").map_or("envFrom".into(), |name| format!("envVar {name}"));
        Some(format!("{called} {name} with {variable} referencing"))
    });
    let location = container.unwrap_or_else(|| "volume with".into());
    Some(format!(
        "{location} secret.secretName=\"{wanted}\" is not allowed because service account {by} does not reference that secret"
    ))
}
