//! An inventory of the cluster's settings, its objects and the data of the test volume. An operator procedure under test may change these
//! only if it declares that it does.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde_json::Value as Json;

use super::{Procedure, application, list};
use crate::cluster::Cluster;

/// The API paths of the collections that the chaos test lists to take an inventory of the cluster's objects. The ConfigMaps among them
/// include `kube-system/xebec-config`, which holds the cluster's settings.
const LISTS: &[&str] = &[
    "/api/v1/namespaces",
    "/api/v1/nodes",
    "/api/v1/services",
    "/api/v1/configmaps",
    "/api/v1/serviceaccounts",
    "/api/v1/persistentvolumes",
    "/api/v1/persistentvolumeclaims",
    "/api/v1/namespaces/shop/secrets",
    "/api/v1/namespaces/shop/pods",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/replicasets",
    "/apis/networking.k8s.io/v1/servicecidrs",
    "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
    "/apis/storage.k8s.io/v1/storageclasses",
];

const FIELDS: &[&str] = &[
    "/metadata/uid",
    "/metadata/deletionTimestamp",
    "/spec",
    "/data",
    "/subjects",
    "/status/addresses",
    "/status/loadBalancer/ingress/0/ip",
    "/status/containerStatuses/0/containerID",
];

/// The data keys that are taken out of the cluster settings' ConfigMap and checked for changes separately. Otherwise an allowed change to
/// one of these keys could hide a change to the settings.
const BESIDE_SETTINGS: [&str; 2] = ["cluster-ca", "store-cluster-id"];
/// The ConfigMaps that publish the cluster's CA certificate, each as `/NAME`.
const WITH_CA: &[&str] = &["/cluster-ca", "/kube-root-ca.crt", "/extension-apiserver-authentication"];
/// The ConfigMaps whose data mentions masters or join tokens, and may therefore change. Each is given as `/NAME`.
const WITH_MASTERS: &[&str] = &["/cluster-info", "/kubeadm-config", "/xebec-master-names"];

type Fields = BTreeMap<&'static str, Json>;

/// A record of the cluster's objects, for detecting changes that an operator procedure has caused. It maps `RESOURCE/NAMESPACE/NAME` to the
/// object's recorded fields.
pub struct Inventory(BTreeMap<String, Fields>);

impl Inventory {
    pub async fn read(cluster: &Cluster, master: usize) -> Result<Self> {
        let volume = Fields::from([("/data", application::volume_data(cluster).await?.into())]);
        let mut all = BTreeMap::from([("the volume".to_owned(), volume)]);
        let mut api = cluster.api(master)?;
        for path in LISTS {
            let resource = path.rsplit('/').next().unwrap_or(path);
            for mut object in list(&mut api, path).await? {
                for key in BESIDE_SETTINGS {
                    let data = object.get_mut("data").and_then(Json::as_object_mut);
                    if let Some(value) = data.and_then(|data| data.remove(key)) {
                        all.insert(format!("settings/{key}"), [("/data", value)].into());
                    }
                }
                let [namespace, name] =
                    ["namespace", "name"].map(|field| object["metadata"][field].as_str().unwrap_or_default());
                let fields = FIELDS.iter().filter_map(|field| Some((*field, object.pointer(field)?.clone())));
                all.insert(format!("{resource}/{namespace}/{name}"), fields.collect());
            }
        }
        Ok(Self(all))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Compares this inventory of the cluster with the inventory `after`, which was taken after the operator's `procedure`. Fails with a
    /// list of all differences that the procedure is not expected to cause.
    pub fn check(&self, after: &Self, procedure: Procedure) -> Result<()> {
        let mut wrong = Vec::new();
        for name in self.0.keys().chain(after.0.keys()).collect::<BTreeSet<_>>() {
            match (self.0.get(name), after.0.get(name)) {
                (Some(old), Some(new)) => {
                    for field in FIELDS.iter().filter(|field| !may_change(procedure, name, field)) {
                        let [old, new] = [old, new].map(|fields| fields.get(field).unwrap_or(&Json::Null));
                        if old != new {
                            wrong.push(format!("{name}: {field} was {old}, and is {new}"));
                        }
                    }
                }
                // The older version does not publish it.
                (Some(_), None) if procedure == Procedure::RollBack && name == "settings/store-cluster-id" => {}
                (Some(_), None) => wrong.push(format!("{name} is gone")),
                (None, _) if procedure == Procedure::Upgrade => {}
                (None, _) => wrong.push(format!("{name} is new")),
            }
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        Ok(())
    }
}

fn may_change(procedure: Procedure, name: &str, field: &str) -> bool {
    let is_data_of = |names: &[&str]| field == "/data" && names.iter().any(|end| name.ends_with(end));
    let changes_ca = matches!(procedure, Procedure::RotateCa | Procedure::FinishCa);
    let changes_id = matches!(
        procedure,
        Procedure::Restore | Procedure::RestoreToTime | Procedure::Reset | Procedure::RecoverFromWitness
    );
    is_data_of(WITH_MASTERS) || changes_id && is_data_of(&["/store-cluster-id"]) || changes_ca && is_data_of(WITH_CA)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_comparison_accepts_only_the_changes_that_the_operator_procedure_declares() {
        let (settings, ca) = ("configmaps/kube-system/xebec-config", "configmaps/shop/kube-root-ca.crt");
        let inventory = |objects: &[(&str, u8)]| {
            let objects =
                objects.iter().map(|(name, data)| ((*name).to_owned(), Fields::from([("/data", (*data).into())])));
            Inventory(objects.collect())
        };
        let before = inventory(&[(settings, 1), (ca, 1)]);
        for (after, procedure, passes) in [
            (&[(settings, 1), (ca, 1)][..], Procedure::Reset, true),
            (&[(settings, 1), (ca, 2)], Procedure::RotateCa, true),
            (&[(settings, 1), (ca, 2)], Procedure::Restore, false),
            (&[(settings, 2), (ca, 1)], Procedure::RotateCa, false),
            (&[(ca, 1)], Procedure::Upgrade, false),
            (&[(settings, 1), (ca, 1), ("nodes//copy", 1)], Procedure::TestBackup, false),
        ] {
            let checked = before.check(&inventory(after), procedure);
            assert_eq!(checked.is_ok(), passes, "{after:?} after {procedure}");
        }
    }
}
