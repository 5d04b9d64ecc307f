//! `--ingress-controller traefik` and `--gateway-api`, with conda-forge's Traefik under the image's name. Needs root.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;
use tests::{Cluster, Kubectl, WEB, cache, contains, eventually, run};

use super::{BOATS, MASTS, WAIT_TIMEOUT, folder, prints};

const INGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: web.example
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
";

const ROUTE: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: traefik-gateway, namespace: kube-system}]
  hostnames: [route.example]
  rules:
  - matches: [{path: {type: PathPrefix, value: /}}]
    backendRefs: [{group: '', kind: Service, name: web, port: 80, weight: 1}]
";

/// The kinds that Traefik watches, and their plurals.
const GATEWAY_KINDS: [(&str, &str); 7] = [
    ("BackendTLSPolicy", "backendtlspolicies"),
    ("GatewayClass", "gatewayclasses"),
    ("Gateway", "gateways"),
    ("GRPCRoute", "grpcroutes"),
    ("HTTPRoute", "httproutes"),
    ("ReferenceGrant", "referencegrants"),
    ("TLSRoute", "tlsroutes"),
];

#[test]
fn ingress_and_http_route_each_serve_a_page() -> Result<()> {
    let image = cache().context("no cache")?.join("traefik/image.tar");
    if !image.exists() {
        tests::skip::because("Traefik is not installed");
        return Ok(());
    }
    let mut cluster = Cluster::with_node()?;
    cluster.stop()?;
    std::os::unix::fs::symlink(image, cluster.data_dir().join("agent/images/traefik.tar"))?;
    let (kubectl, folder) = (cluster.kubectl()?, folder(cluster.data_dir())?);
    for (file, text) in [
        ("boats.yaml", BOATS),
        ("ingress.yaml", INGRESS),
        ("web.yaml", WEB),
    ] {
        fs::write(folder.join(file), text)?;
    }
    let flags = ["--ingress-controller=traefik", "--gateway-api"];
    cluster.arguments.extend(flags.map(Into::into));
    cluster.spawn()?;
    prints(&kubectl, MASTS, "3")?;
    let address = kubectl.run("get node node-1 -o jsonpath={.status.addresses[0].address}")?;
    let published = prints(
        &kubectl,
        "get ingress web -o jsonpath={.status.loadBalancer.ingress[0].ip}",
        &address,
    );
    published.with_context(|| {
        kubectl
            .run("logs -n traefik deployment/traefik")
            .unwrap_or_else(|error| format!("{error:#}"))
    })?;
    serves_page(&format!("http://{address}/"), "web.example")?;
    serves_page(&format!("https://{address}/"), "web.example")?;

    eventually("the missing CRDs are reported", WAIT_TIMEOUT, || {
        let mut status = Command::new(tests::binary()?);
        status
            .args(["status", "--kubeconfig"])
            .arg(kubectl.kubeconfig());
        contains(&run(&mut status, "")?.stdout, "standard-install.yaml")
    })?;
    install_gateway_crds(&kubectl)?;
    // Traefik would wait for up to a minute before it looks for the CRDs again.
    kubectl.run("rollout restart -n traefik deployment/traefik")?;
    eventually("HTTPRoutes are served", WAIT_TIMEOUT, || {
        kubectl.run_with("apply -f -", ROUTE)
    })?;
    prints(
        &kubectl,
        "get gateway -n kube-system traefik-gateway -o jsonpath={.status.addresses[0].value}",
        &address,
    )?;
    serves_page(&format!("http://{address}/"), "route.example")
}

fn serves_page(url: &str, host: &str) -> Result<()> {
    eventually(host, WAIT_TIMEOUT, || {
        let mut curl = Command::new("curl");
        curl.args([
            "-sSk",
            "-m5",
            "--noproxy",
            "*",
            "-H",
            &format!("Host: {host}"),
            url,
        ]);
        contains(&run(&mut curl, "")?.ok()?, "on node-1")
    })
}

/// Installs the CRDs of the Gateway API's release if the external test data has them, and otherwise CRDs of the same names without a
/// schema.
fn install_gateway_crds(kubectl: &Kubectl) -> Result<()> {
    if let Some(file) = tests::skip::outside_data("software/gateway-api.yaml") {
        return kubectl
            .run(&format!("apply --server-side -f {}", file.display()))
            .map(drop);
    }
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let versions = [("v1", true), ("v1beta1", false)].map(|(name, is_stored)| {
        json!({"name": name, "served": true, "storage": is_stored, "schema": schema, "subresources": {"status": {}}})
    });
    for (kind, plural) in GATEWAY_KINDS {
        let group = "gateway.networking.k8s.io";
        let crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{group}"), "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}},
            "spec": {
                "group": group,
                "scope": if kind == "GatewayClass" { "Cluster" } else { "Namespaced" },
                "names": {"kind": kind, "plural": plural},
                "versions": versions,
            },
        });
        kubectl.run_with("create -f -", &crd.to_string())?;
    }
    Ok(())
}
