//! A provisioner beside the real volume controllers, whose disks are really gone once it has deleted them.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use api_machinery::ObjectExt;
use serde_json::{Value, json};

use crate::fixture::{Api, until};

const DRIVER: &str = "disk.example.com";

pub struct Provisioner {
    api: Api,
    /// The resource version up to which it has seen the volumes.
    seen: String,
    /// The disks that exist, by the names of their volumes.
    pub disks: BTreeSet<String>,
}

impl Provisioner {
    /// Returns a provisioner for the claims in the namespace of `api`.
    pub async fn new(api: &Api) -> Result<Self> {
        let api = api.as_user("provisioner", super::MASTERS);
        let seen = api.get("persistentvolumes").await?.text(&["metadata", "resourceVersion"]).to_owned();
        Ok(Self { api, seen, disks: BTreeSet::new() })
    }

    /// Gives each new claim a disk, and waits until the controllers have bound or released the volumes of all disks.
    pub async fn provision(&mut self) -> Result<()> {
        for claim in self.api.list("persistentvolumeclaims").await? {
            let name = format!("pvc-{}", claim.uid());
            if claim["spec"]["volumeName"].is_null() && self.disks.insert(name.clone()) {
                let volume = json!({
                    "metadata": {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": DRIVER}},
                    "spec": {"persistentVolumeReclaimPolicy": "Delete", "capacity": {"storage": "1Gi"},
                        "accessModes": ["ReadWriteOnce"], "csi": {"driver": DRIVER, "volumeHandle": name},
                        "claimRef": {"namespace": claim.namespace(), "name": claim.name(), "uid": claim.uid()}}});
                self.api.create("persistentvolumes", volume).await?;
            }
        }
        let is_settled = async || {
            let claims = self.api.list("persistentvolumeclaims").await?;
            ensure!(claims.iter().all(|claim| !claim.is_being_deleted()), "{claims:?}");
            for disk in &self.disks {
                let volume = self.api.get(&format!("persistentvolumes/{disk}")).await?;
                let is_claimed = claims.iter().any(|claim| claim["spec"]["volumeName"] == *disk);
                ensure!(volume["status"]["phase"] == if is_claimed { "Bound" } else { "Released" }, "{volume}");
            }
            Ok(())
        };
        until("the volumes are bound or released", is_settled).await;
        Ok(())
    }

    /// Deletes each disk whose volume was released under the policy `Delete` at any moment since the last call. It reads the events of a
    /// watch, so it wins every race that a real provisioner could win.
    pub async fn reclaim(&mut self) -> Result<()> {
        let watch = format!("/api/v1/persistentvolumes?watch=true&timeoutSeconds=1&resourceVersion={}", self.seen);
        let (status, events) = self.api.send("GET", &watch, Value::Null).await?;
        ensure!(status == 200, "{events}");
        for event in events.lines() {
            let event: Value = serde_json::from_str(event)?;
            ensure!(event["type"] != "ERROR", "{event}");
            let volume = &event["object"];
            volume.text(&["metadata", "resourceVersion"]).clone_into(&mut self.seen);
            if volume["status"]["phase"] == "Released"
                && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
                && self.disks.remove(volume.name())
            {
                self.api.remove(&format!("persistentvolumes/{}", volume.name())).await?;
            }
        }
        Ok(())
    }
}
