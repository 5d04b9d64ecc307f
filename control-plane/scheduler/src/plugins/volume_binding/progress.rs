//! Determines the state of a claim after its volume was chosen: bound, in progress, or failed with upstream's message. It does no I/O.

use api_client::ObjectKey;
use api_client::storage::{SELECTED_NODE, annotation, claim_ref, is_bound, is_reachable};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The current state of a claim's binding, as the API shows it.
pub struct Progress<'a> {
    pub claim: Option<&'a PersistentVolumeClaim>,
    /// The PersistentVolume that the scheduler chose for the claim, or that the claim names in `spec.volumeName`.
    pub volume: Option<&'a PersistentVolume>,
    pub node: &'a Node,
    /// The resourceVersion that resulted from the scheduler's write to the volume or claim. Older versions of that object cannot show
    /// whether the volume binding succeeded.
    pub written: u64,
}

impl Progress<'_> {
    /// Returns whether the binding of `claim` to the pre-existing PersistentVolume `volume`, which the scheduler chose for it, has
    /// completed.
    pub fn is_given(&self, claim: &ObjectKey, volume: &str) -> Result<bool, String> {
        let missing = |kind: &str, name: &str| format!("failed to check binding: {kind} {name:?} not found");
        let now = self.volume.ok_or_else(|| missing("persistentvolumes", volume))?;
        let claim = self.claim.ok_or_else(|| missing("persistentvolumeclaims", &claim.to_string()))?;
        if version(&now.metadata) < self.written {
            return Ok(false);
        }
        self.reaches(now)?;
        let reference = claim_ref(now).and_then(|claim| claim.uid.as_deref());
        if reference.is_none_or(str::is_empty) {
            return Err(format!("ClaimRef got reset for pv {volume:?}"));
        }
        Ok(is_bound(claim))
    }

    /// Returns whether the dynamic provisioning that the scheduler requested for `claim` has completed, so that the claim is bound to its
    /// new volume.
    pub fn is_made(&self, claim: &ObjectKey) -> Result<bool, String> {
        let now = self.claim.ok_or_else(|| {
            let claim = claim.to_string();
            format!("failed to check provisioning pvc: persistentvolumeclaims {claim:?} not found")
        })?;
        if version(&now.metadata) < self.written {
            return Ok(false);
        }
        if now.metadata.annotations.is_none() {
            return Err(format!("selectedNode annotation reset for PVC {:?}", claim.name));
        }
        // A provisioner that cannot make the volume there takes the annotation away.
        if annotation(&now.metadata, SELECTED_NODE) != self.node.metadata.name.as_deref() {
            return Err(format!("provisioning failed for PVC {:?}", claim.name));
        }
        match self.volume {
            // The claim may name it before it is seen here.
            None => Ok(false),
            Some(volume) => self.reaches(volume).map(|()| is_bound(now)),
        }
    }

    fn reaches(&self, volume: &PersistentVolume) -> Result<(), String> {
        let labels = self.node.metadata.labels.clone().unwrap_or_default();
        if is_reachable(volume, self.node.metadata.name.as_deref().unwrap_or_default(), &labels) {
            return Ok(());
        }
        let name = |metadata: &ObjectMeta| metadata.name.clone().unwrap_or_default();
        Err(format!(
            "pv {:?} node affinity doesn't match node {:?}: no matching NodeSelectorTerms",
            name(&volume.metadata),
            name(&self.node.metadata)
        ))
    }
}

/// The object's resourceVersion as a number.
pub fn version(metadata: &ObjectMeta) -> u64 {
    let version = metadata.resource_version.as_deref();
    version.and_then(|v| v.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const WRITTEN: u64 = 10;

    fn claim(version: &str, annotations: Value, volume: &str) -> PersistentVolumeClaim {
        let claim = json!({"metadata": {"name": "c", "namespace": "ns", "resourceVersion": version,
            "annotations": annotations}, "spec": {"volumeName": volume}});
        serde_json::from_value(claim).unwrap()
    }

    fn volume(version: &str, spec: Value) -> PersistentVolume {
        let volume = json!({"metadata": {"name": "v", "resourceVersion": version}, "spec": spec});
        serde_json::from_value(volume).unwrap()
    }

    fn node() -> Node {
        let node = json!({"metadata": {"name": "n", "labels": {"host": "n"}}});
        serde_json::from_value(node).unwrap()
    }

    fn progress<'a>(
        node: &'a Node,
        claim: Option<&'a PersistentVolumeClaim>,
        volume: Option<&'a PersistentVolume>,
    ) -> Progress<'a> {
        Progress { claim, volume, node, written: WRITTEN }
    }

    fn on(host: &str) -> Value {
        json!({"required": {"nodeSelectorTerms": [{"matchExpressions":
            [{"key": "host", "operator": "In", "values": [host]}]}]}})
    }

    #[test]
    fn binding_to_an_existing_volume_is_done_when_the_claim_is_bound() {
        let bound = claim("11", json!({"pv.kubernetes.io/bind-completed": "yes"}), "v");
        let open = claim("9", json!(null), "");
        let of_claim = |host: &str| json!({"claimRef": {"uid": "u"}, "nodeAffinity": on(host)});
        let check =
            |claim: Option<&PersistentVolumeClaim>, volume: Option<PersistentVolume>, expect: Result<bool, &str>| {
                let (node, key) = (node(), ObjectKey::new("ns", "c"));
                let outcome = progress(&node, claim, volume.as_ref()).is_given(&key, "v");
                assert_eq!(outcome, expect.map_err(str::to_owned));
            };
        check(Some(&bound), Some(volume("10", of_claim("n"))), Ok(true));
        check(Some(&open), Some(volume("10", of_claim("n"))), Ok(false));
        check(Some(&open), Some(volume("9", json!({}))), Ok(false));
        let reset = Err("ClaimRef got reset for pv \"v\"");
        check(Some(&open), Some(volume("11", json!({}))), reset);
        let elsewhere = "pv \"v\" node affinity doesn't match node \"n\": no matching NodeSelectorTerms";
        check(Some(&open), Some(volume("11", of_claim("m"))), Err(elsewhere));
        let no_volume = "failed to check binding: persistentvolumes \"v\" not found";
        check(Some(&open), None, Err(no_volume));
        let no_claim = "failed to check binding: persistentvolumeclaims \"ns/c\" not found";
        check(None, Some(volume("10", json!({}))), Err(no_claim));
    }

    #[test]
    fn wait_for_volume_provisioning_succeeds_only_with_a_volume_for_the_selected_node() {
        let selected = |node: &str| json!({SELECTED_NODE: node});
        let bound = json!({SELECTED_NODE: "n", "pv.kubernetes.io/bind-completed": "yes"});
        let here = || Some(volume("12", json!({"nodeAffinity": on("n")})));
        let check =
            |claim: Option<PersistentVolumeClaim>, volume: Option<PersistentVolume>, expect: Result<bool, &str>| {
                let (node, key) = (node(), ObjectKey::new("ns", "c"));
                let outcome = progress(&node, claim.as_ref(), volume.as_ref()).is_made(&key);
                assert_eq!(outcome, expect.map_err(str::to_owned));
            };
        check(Some(claim("9", json!(null), "")), None, Ok(false));
        check(Some(claim("10", selected("n"), "")), None, Ok(false));
        check(Some(claim("12", selected("n"), "v")), None, Ok(false));
        check(Some(claim("12", selected("n"), "v")), here(), Ok(false));
        check(Some(claim("13", bound, "v")), here(), Ok(true));
        let failed = Err("provisioning failed for PVC \"c\"");
        check(Some(claim("11", json!({"x": "y"}), "")), None, failed);
        check(Some(claim("11", selected("m"), "")), None, failed);
        let reset = Err("selectedNode annotation reset for PVC \"c\"");
        check(Some(claim("11", json!(null), "")), None, reset);
        let gone = "failed to check provisioning pvc: persistentvolumeclaims \"ns/c\" not found";
        check(None, None, Err(gone));
    }
}
