//! Tests that a certificate signing request for a node is approved and signed if that node makes it, and not if somebody else does.

use crate::agent;
use crate::faults::{Faulty, cluster_without};
use crate::fixture::Cluster;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Node};
use serde_json::json;
use x509_parser::extensions::GeneralName;

const SERVING: &str = "kubernetes.io/kubelet-serving";

fn request(name: &str, signer: &str, purpose: &str, names: &[&str]) -> CertificateSigningRequest {
    request_with(name, signer, purpose, names, |_| {})
}

fn request_with(
    name: &str,
    signer: &str,
    purpose: &str,
    names: &[&str],
    change: impl FnOnce(&mut rcgen::CertificateParams),
) -> CertificateSigningRequest {
    let key = rcgen::KeyPair::generate().expect("a key");
    let names: Vec<String> = names.iter().map(|n| (*n).to_owned()).collect();
    let mut params = rcgen::CertificateParams::new(names).expect("names");
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, format!("system:node:{}", agent::NODE));
    params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:nodes");
    change(&mut params);
    let pem = params.serialize_request(&key).expect("signed").pem().expect("PEM");
    let mut request = CertificateSigningRequest::default();
    request.metadata.name = Some(name.into());
    request.spec.request = k8s_openapi::ByteString(pem.into_bytes());
    request.spec.signer_name = signer.into();
    request.spec.usages = Some(vec!["digital signature".into(), purpose.into()]);
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_gets_the_certificates_it_asks_for() {
    let cluster = Cluster::start().await;
    cluster.eventually::<Node>("", agent::NODE, |_| true).await;
    let addresses = json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]}});
    cluster
        .client
        .patch::<Node>(None, agent::NODE, "status", &api_client::Patch::Merge(addresses))
        .await
        .expect("addresses");
    let node = cluster.client.as_user(std::sync::Arc::new(api_client::User {
        name: format!("system:node:{}", agent::NODE),
        groups: vec!["system:nodes".into(), "system:authenticated".into()],
    }));
    let client = request("client", "kubernetes.io/kube-apiserver-client-kubelet", "client auth", &[]);
    let serving = request("serving", "kubernetes.io/kubelet-serving", "server auth", &[agent::NODE, "10.0.0.1"]);
    let foreign = request("foreign", "kubernetes.io/kubelet-serving", "server auth", &["kubernetes"]);
    for request in [client, serving, foreign] {
        node.create(None, &request).await.expect("asked");
    }
    let issued = |request: &CertificateSigningRequest| {
        let certificate = request.status.as_ref().and_then(|s| s.certificate.as_ref());
        certificate.is_some_and(|c| c.0.starts_with(b"-----BEGIN CERTIFICATE-----"))
    };
    cluster.eventually::<CertificateSigningRequest>("", "client", issued).await;
    cluster.eventually::<CertificateSigningRequest>("", "serving", issued).await;
    let foreign: CertificateSigningRequest = cluster.client.get(None, "foreign").await.expect("there");
    assert!(foreign.status.is_none_or(|s| s.conditions.is_none()), "not under another's name");
    cluster.stop().await;
}

fn as_node(cluster: &Cluster) -> api_client::Client {
    cluster.client.as_user(std::sync::Arc::new(api_client::User {
        name: format!("system:node:{}", agent::NODE),
        groups: vec!["system:nodes".into(), "system:authenticated".into()],
    }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_gets_no_serving_certificate_for_a_name_of_the_api_server_or_of_another_node() {
    let cluster = Cluster::start().await;
    cluster.eventually::<Node>("", agent::NODE, |_| true).await;
    let masters = json!({"metadata": {"name": controllers::MASTER_NAMES}, "data": {"m1": "192.0.2.1 api.example.org"}});
    cluster.create_in::<ConfigMap>("kube-system", masters).await;
    let other = json!({"metadata": {"name": "other"}, "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.22"}]}});
    cluster.create::<Node>(other).await;
    let foreign = ["kubernetes.default.svc", "api.example.org", "10.43.0.1", "192.0.2.1", "192.0.2.22"];
    let mut addresses = vec![json!({"type": "InternalIP", "address": "192.0.2.21"})];
    addresses.extend(foreign.map(|name| json!({"type": "Hostname", "address": name})));
    cluster.merge_into::<Node>("", agent::NODE, "status", json!({"status": {"addresses": addresses}})).await;

    let node = as_node(&cluster);
    let alone = request("alone", SERVING, "server auth", &["api.example.org"]);
    node.create(None, &alone).await.expect("asked");
    let warned = |all: &[Event]| all.iter().any(|e| e.reason.as_deref() == Some("ServingCertificateNotApproved"));
    cluster.eventually_list::<Event>("default", warned).await;
    let alone: CertificateSigningRequest = cluster.client.get(None, "alone").await.expect("there");
    assert!(alone.status.is_none_or(|s| s.conditions.is_none()));

    let names = [&["192.0.2.21"], &foreign[..]].concat();
    let mixed = request_with("mixed", SERVING, "server auth", &names, |params| {
        let unchecked = rcgen::SanType::OtherName((vec![1, 2, 3], "other".into()));
        params.subject_alt_names.push(unchecked);
    });
    node.create(None, &mixed).await.expect("asked");
    let certificate = |request: &CertificateSigningRequest| request.status.clone()?.certificate;
    let signed = cluster.eventually("", "mixed", |request| certificate(request).is_some()).await;
    let pem = certificate(&signed).expect("signed");
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem.0).expect("PEM");
    let certificate = pem.parse_x509().expect("a certificate");
    let names = certificate.subject_alternative_name().expect("valid").expect("names");
    assert_eq!(names.value.general_names, [GeneralName::IPAddress(&[192, 0, 2, 21])]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serving_certificate_omits_names_of_masters_and_other_nodes_even_if_the_informers_lag() {
    const APPROVER: &str = "certificatesigningrequest-approving-controller";
    let cluster = cluster_without(APPROVER).await;
    cluster.eventually::<Node>("", agent::NODE, |_| true).await;
    let names = ["192.0.2.21", "api.example.org", "192.0.2.22"];
    let addresses = names.map(|name| json!({"type": "Hostname", "address": name}));
    let status = json!({"status": {"addresses": addresses}});
    cluster.merge_into::<Node>("", agent::NODE, "status", status).await;
    let api = Faulty::lagging(&cluster, &["configmaps", "nodes"]);
    let _running = api.run(APPROVER);
    let first_condition = async |name: &str| {
        let asked = request(name, SERVING, "server auth", &names);
        as_node(&cluster).create(None, &asked).await.expect("asked");
        let first = |request: &CertificateSigningRequest| request.status.clone()?.conditions?.into_iter().next();
        let decided = cluster.eventually("", name, |r| first(r).is_some()).await;
        first(&decided).expect("a condition")
    };
    assert_eq!(first_condition("before").await.type_, "Approved");

    let lag = api.gate.write().await;
    let masters = json!({"metadata": {"name": controllers::MASTER_NAMES}, "data": {"m1": "192.0.2.1 api.example.org"}});
    cluster.create_in::<ConfigMap>("kube-system", masters).await;
    let other = json!({"metadata": {"name": "other"}, "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.22"}]}});
    cluster.create::<Node>(other).await;
    let omitted = first_condition("after").await.message;
    assert_eq!(omitted.as_deref(), Some("api.example.org 192.0.2.22"));
    drop(lag);
    cluster.stop().await;
}

/// Tests that a node cannot become another user with a second common name in its request. The certificate would get the last of several
/// common names, so that is the one that must be checked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_cannot_get_another_users_certificate_through_a_second_common_name() {
    let cluster = Cluster::start().await;
    let signer = "kubernetes.io/kube-apiserver-client-kubelet";
    let mut request = request_with("two", signer, "client auth", &[], |params| {
        let common_name = rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]);
        params.distinguished_name.push(common_name, "system:kube-controller-manager");
    });
    let rejected = as_node(&cluster).create(None, &request).await.expect_err("another name");
    assert!(rejected.message.contains("can only create a node CSR"), "{rejected}");

    request = cluster.client.create(None, &request).await.expect("asked");
    request.status =
        serde_json::from_value(json!({"conditions": [{"type": "Approved", "status": "True"}]})).expect("a status");
    cluster.client.update_subresource(&request, "approval").await.expect("approved");
    let has_failed = |request: &CertificateSigningRequest| {
        let mut conditions = request.status.iter().flat_map(|s| &s.conditions).flatten();
        conditions.any(|condition| condition.type_ == "Failed")
    };
    cluster.eventually("", "two", has_failed).await;
    cluster.stop().await;
}
