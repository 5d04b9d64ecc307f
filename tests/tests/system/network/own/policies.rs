//! Tests what `xebec status` says about policies that a CNI provider enforces.

use anyhow::{Result, ensure};
use tests::{Cluster, contains, xebec};

const CRD: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ciliumnetworkpolicies.cilium.io}
spec:
  group: cilium.io
  scope: Namespaced
  names: {kind: CiliumNetworkPolicy, plural: ciliumnetworkpolicies}
  versions: [{name: v2, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
";
const POLICIES: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: usual}
spec: {egress: [{to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}], ports: [{port: 53, protocol: UDP}]}]}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: pods}
spec: {egress: [{toEndpoints: [{matchLabels: {'k8s:k8s-app': kube-dns}}]}]}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: host}
spec: {egress: [{toEntities: [host]}]}
";

#[test]
fn status_names_the_policies_that_need_dns_pods_until_kube_dns_selects_some() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--network-backend=none", "--disable-network-policy"])?;
    let kubectl = cluster.kubectl()?;
    kubectl.run_with("create -f -", CRD)?;
    kubectl.run("wait crd --all --for=condition=Established")?;
    kubectl.run_with("create -f -", POLICIES)?;
    let status = || xebec(&cluster.kubeconfig(), &["status"]);
    contains(&status()?, ": NetworkPolicy default/usual, CiliumNetworkPolicy default/pods. ")?;

    kubectl.run("set selector -n kube-system service kube-dns k8s-app=kube-dns")?;
    ensure!(!status()?.contains("NetworkPolicy"));
    Ok(())
}
