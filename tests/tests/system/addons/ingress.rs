//! Tests `--ingress-controller traefik` and `--gateway-api`. conda-forge's build of Traefik runs under the name of the Traefik image. Needs
//! root.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Curl, WEB, cache, contains, eventually};

use super::{BOATS, MASTS, WAIT_TIMEOUT, folder, has_event, prints};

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

const GROUP: &str = "gateway.networking.k8s.io";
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
fn traefik_serves_a_page_through_an_ingress_and_through_a_gateway_api_http_route() -> Result<()> {
    let image = cache().context("no cache")?.join("traefik/image.tar");
    if !image.exists() {
        tests::skip::because("Traefik is not installed");
        return Ok(());
    }
    let mut cluster = Cluster::with_node()?;
    cluster.stop()?;
    std::os::unix::fs::symlink(image, cluster.data_dir().join("agent/images/traefik.tar"))?;
    let (kubectl, folder) = (cluster.kubectl()?, folder(cluster.data_dir())?);
    for (file, text) in [("boats.yaml", BOATS), ("ingress.yaml", INGRESS), ("web.yaml", WEB)] {
        fs::write(folder.join(file), text)?;
    }
    let flags = ["--ingress-controller=traefik", "--gateway-api"];
    cluster.arguments.extend(flags.map(Into::into));
    provide_gateway_crds(&mut cluster, &release_or_stand_ins()?)?;
    cluster.spawn()?;
    prints(&kubectl, MASTS, "3")?;
    let address = kubectl.run("get node node-1 -o jsonpath={.status.addresses[0].address}")?;
    let published = prints(&kubectl, "get ingress web -o jsonpath={.status.loadBalancer.ingress[0].ip}", &address);
    published.with_context(|| {
        kubectl.run("logs -n traefik deployment/traefik").unwrap_or_else(|error| format!("{error:#}"))
    })?;
    serves_page(&format!("http://{address}/"), "web.example")?;
    serves_page(&format!("https://{address}/"), "web.example")?;

    eventually("HTTPRoutes are served", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", ROUTE))?;
    prints(&kubectl, "get gateway -n kube-system traefik-gateway -o jsonpath={.status.addresses[0].value}", &address)?;
    serves_page(&format!("http://{address}/"), "route.example")
}

fn serves_page(url: &str, host: &str) -> Result<()> {
    eventually(host, WAIT_TIMEOUT, || {
        contains(&Curl::new(url).insecure().timeout_seconds(5).header("Host", host).body()?, "on node-1")
    })
}

#[test]
fn gateway_api_crds_are_installed_but_never_deleted_and_those_changed_by_others_are_kept() -> Result<()> {
    let mut cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    let [earlier, changed, untouched, deleted] = [0, 1, 2, 6].map(|at| GATEWAY_KINDS[at]);
    let apply_own = |kind| {
        let mut crd = stand_in(kind);
        crd["spec"]["versions"][1]["served"] = false.into();
        let command = "apply --server-side --force-conflicts -f - -o jsonpath={.metadata.generation}";
        kubectl.run_with(command, &crd.to_string())
    };
    let name = |(_, plural): (&str, &str)| format!("crd/{plural}.{GROUP}");
    let serves_beta = |kind, expected| {
        let field = "jsonpath={.spec.versions[1].served}";
        prints(&kubectl, &format!("get {} -o {field}", name(kind)), expected)
    };
    apply_own(earlier)?;
    cluster.stop()?;
    let flags = ["--ingress-controller=traefik", "--gateway-api"];
    cluster.arguments.extend(flags.map(Into::into));
    provide_gateway_crds(&mut cluster, &stand_ins())?;
    cluster.spawn()?;
    let classes = "get gatewayclasses -o jsonpath={.items[*].metadata.name}";
    prints(&kubectl, classes, "traefik")?;
    serves_beta(deleted, "true")?;

    // The round that brings one CRD back has also looked at those before it.
    apply_own(changed)?;
    kubectl.run(&format!("delete --wait=false {}", name(deleted)))?;
    has_event(&kubectl, "applied CustomResourceDefinition tlsroutes")?;
    serves_beta(earlier, "false")?;
    serves_beta(changed, "false")?;

    cluster.stop()?;
    cluster.arguments.pop();
    cluster.spawn()?;
    prints(&kubectl, classes, "")?;
    let records = "get secrets -n kube-system --field-selector type=xebec.io/addon -o name";
    eventually("the CRDs' add-on is gone", WAIT_TIMEOUT, || {
        ensure!(!kubectl.run(records)?.contains("gateway-api"));
        Ok(())
    })?;
    serves_beta(untouched, "true")?;
    serves_beta(deleted, "true")
}

/// Provides the master with `text` as the file of Gateway API CRDs that a package would have installed.
fn provide_gateway_crds(cluster: &mut Cluster, text: &str) -> Result<()> {
    let share = cluster.data_dir().join("share");
    fs::create_dir_all(share.join("xebec"))?;
    fs::write(share.join("xebec/gateway-api.yaml"), text)?;
    let variable = ("XDG_DATA_DIRS".into(), share.display().to_string());
    cluster.environment.push(variable);
    Ok(())
}

fn release_or_stand_ins() -> Result<String> {
    let file = tests::skip::outside_data("software/gateway-api.yaml");
    Ok(file.map_or_else(|| Ok(stand_ins()), fs::read_to_string)?)
}

fn stand_ins() -> String {
    GATEWAY_KINDS.map(|kind| format!("---\n{}\n", stand_in(kind))).concat()
}

/// Returns a placeholder CRD that has the name of a Gateway API CRD, but whose schema accepts any fields.
fn stand_in((kind, plural): (&str, &str)) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let versions = [("v1", true), ("v1beta1", false)].map(|(name, is_stored)| {
        json!({"name": name, "served": true, "storage": is_stored, "schema": schema, "subresources": {"status": {}}})
    });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{GROUP}"), "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}},
        "spec": {
            "group": GROUP,
            "scope": if kind == "GatewayClass" { "Cluster" } else { "Namespaced" },
            "names": {"kind": kind, "plural": plural},
            "versions": versions,
        },
    })
}
