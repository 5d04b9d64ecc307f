//! Tracks whether MetalLB runs in the cluster.
//!
//! A tenant can give a pod any name and image, so the evidence is a ClusterRoleBinding, which only an administrator can write. MetalLB
//! runs if a pod uses a service account that one of its bindings names.

use api_client::{Change, Informer};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, Subject};

use super::node_ports::on_change;
use crate::context::Context;
use crate::support::Meta;

/// The name of the informer index of MetalLB's ClusterRoleBindings. Each binding is indexed under the empty key, and under `NAMESPACE/NAME`
/// for each of its service accounts.
const INDEX: &str = "MetalLB";

pub(super) struct MetalLb {
    bindings: Informer<ClusterRoleBinding>,
    pods: Informer<Pod>,
}

impl MetalLb {
    /// Starts tracking whether MetalLB runs in the cluster. `wake` is called when one of MetalLB's ClusterRoleBindings or pods is created
    /// or deleted.
    pub fn start(context: &Context, wake: impl Fn() + Clone + Send + Sync + 'static) -> Self {
        let bindings = context.informer::<ClusterRoleBinding>();
        let pods = context.informer::<Pod>();
        bindings.add_index(INDEX, keys);
        bindings.on_change(on_change(keys, wake.clone()));
        let known = bindings.clone();
        pods.on_change(move |change| {
            // A pod's service account cannot change.
            let is_update = matches!(change, Change::Applied { old: Some(_), .. });
            if !is_update && is_bound(&known, change.object()) {
                wake();
            }
        });
        Self { bindings, pods }
    }

    pub fn is_running(&self) -> bool {
        let bindings = self.bindings.by_index(INDEX, "");
        let mut all = bindings.iter().flat_map(|binding| accounts(binding));
        all.any(|(namespace, _)| {
            let mut pods = self.pods.iter_namespace(namespace);
            pods.any(|pod| is_bound(&self.bindings, &pod))
        })
    }
}

fn is_bound(bindings: &Informer<ClusterRoleBinding>, pod: &Pod) -> bool {
    let spec = pod.spec.as_ref();
    let account = spec.and_then(|spec| spec.service_account_name.as_deref());
    account.is_some_and(|name| bindings.count_by_index(INDEX, &key(pod.namespace(), name)) > 0)
}

fn key(namespace: &str, account: &str) -> String {
    format!("{namespace}/{account}")
}

/// Returns the index keys of a ClusterRoleBinding that belongs to MetalLB: one for each service account that it binds, and the empty key.
/// Any other binding has no keys. A binding belongs to MetalLB if its name or any label value contains `metallb`. Both the name and the
/// labels are searched because Helm charts may change either, but hardly ever all of them.
fn keys(binding: &ClusterRoleBinding) -> Vec<String> {
    let labels = binding.labels().values().map(String::as_str);
    let mut names = labels.chain([binding.name()]);
    if !names.any(|name| name.contains("metallb")) {
        return Vec::new();
    }
    let keys = accounts(binding).map(|(namespace, name)| key(namespace, name));
    keys.chain([String::new()]).collect()
}

/// Returns the namespace and the name of each service account that the binding names.
fn accounts(binding: &ClusterRoleBinding) -> impl Iterator<Item = (&str, &str)> {
    let is_account = |subject: &&Subject| subject.kind == "ServiceAccount";
    let subjects = binding.subjects.iter().flatten().filter(is_account);
    subjects.filter_map(|subject| Some((subject.namespace.as_deref()?, subject.name.as_str())))
}
