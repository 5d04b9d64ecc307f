//! Builds the CertificateSigningRequests with which a node asks for its certificates, and waits until they are signed.

use std::net::IpAddr;
use std::path::PathBuf;

use futures::StreamExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Api, PostParams};
use kube::{Client, ResourceExt};
use node_core::api;
use node_core::error::NameTaken;
use node_io::retrying_object_watch;
use rcgen::{CertificateParams, DnType, KeyPair, SanType};

use super::{EnrollConfig, EnrollError};
use crate::node_key::NodeKey;

/// The reason with which the masters deny a node's certificate request when its node name already belongs to another machine.
const NAME_IN_USE: &str = "NodeNameInUse";

/// How long a certificate signing request may wait for its certificate before a new request is made, as in the kubelet.
const ISSUE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15 * 60);

/// Whether a node's certificate is a client certificate or a serving certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A client certificate, with which the node authenticates to the API.
    Client,
    /// A serving certificate, by which the API server trusts the node.
    Serving,
}

/// The subject of a certificate that the node requests.
#[derive(Debug, Clone)]
pub(super) struct Subject {
    purpose: Purpose,
    node_name: String,
    addresses: Vec<IpAddr>,
    /// The agent's directory, which holds the node key.
    agent_dir: PathBuf,
}

/// A certificate and its key in PEM.
pub(super) struct Pair {
    pub(super) certificate: String,
    pub(super) key: String,
}

fn failed(error: rcgen::Error) -> EnrollError {
    EnrollError::Certificate(error.into())
}

impl Subject {
    pub(super) fn of(config: &EnrollConfig, purpose: Purpose) -> Self {
        Self {
            purpose,
            node_name: config.node_name.clone(),
            addresses: config.addresses().collect(),
            agent_dir: config.agent_dir.clone(),
        }
    }

    fn params(&self) -> Result<CertificateParams, EnrollError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CommonName, format!("system:node:{}", self.node_name));
        if self.purpose == Purpose::Serving {
            let name = self.node_name.clone().try_into().map_err(failed)?;
            let addresses = self.addresses.iter().copied().map(SanType::IpAddress);
            params.subject_alt_names = [SanType::DnsName(name)].into_iter().chain(addresses).collect();
        }
        Ok(params)
    }

    fn signer(&self) -> (&'static str, &'static str) {
        match self.purpose {
            Purpose::Client => ("kubernetes.io/kube-apiserver-client-kubelet", "client auth"),
            Purpose::Serving => ("kubernetes.io/kubelet-serving", "server auth"),
        }
    }
}

/// Creates a self-signed certificate, which is used until the cluster has issued one.
pub(super) fn self_signed(subject: &Subject) -> Result<Pair, EnrollError> {
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = subject.params()?.self_signed(&key).map_err(failed)?;
    Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// Makes a key, asks the cluster to certify it, and waits until it has.
pub(super) async fn certificate(client: &Client, subject: &Subject) -> Result<Pair, EnrollError> {
    let key = KeyPair::generate().map_err(failed)?;
    let request = subject.params()?.serialize_request(&key).map_err(failed)?;
    let request = request.pem().map_err(failed)?.into_bytes();
    let node_key = NodeKey::open(&subject.agent_dir)
        .map_err(|source| EnrollError::File { path: subject.agent_dir.clone(), source })?;
    let (signer, usage) = subject.signer();
    let expected = CertificateSigningRequest {
        metadata: ObjectMeta {
            generate_name: Some("csr-".to_owned()),
            annotations: Some(node_key.sign(&request)),
            ..ObjectMeta::default()
        },
        spec: CertificateSigningRequestSpec {
            request: ByteString(request),
            signer_name: signer.to_owned(),
            usages: Some(vec!["digital signature".to_owned(), usage.to_owned()]),
            ..CertificateSigningRequestSpec::default()
        },
        status: None,
    };
    let api: Api<CertificateSigningRequest> = Api::all(client.clone());
    let made = api::with_heartbeat_timeout(api.create(&PostParams::default(), &expected)).await;
    let name = made.map_err(refused)?.name_any();
    let issued = tokio::time::timeout(ISSUE_TIMEOUT, issued(api, &name, &subject.node_name));
    let late = |_| EnrollError::Unavailable(format!("the request {name} was not approved and signed in time"));
    let certificate = issued.await.map_err(late)??;
    Ok(Pair { certificate, key: key.serialize_pem() })
}

fn refused(error: kube::Error) -> EnrollError {
    match api::code(&error) {
        Some(401) => EnrollError::UnknownToken,
        _ if crate::is_unavailable(&error) => EnrollError::MasterUnavailable(api::message(&error)),
        None | Some(429 | 500..) => EnrollError::Unavailable(api::message(&error)),
        Some(_) => EnrollError::Refused(api::message(&error)),
    }
}

async fn issued(api: Api<CertificateSigningRequest>, name: &str, node: &str) -> Result<String, EnrollError> {
    let gone = || EnrollError::Unavailable(format!("the request {name} was deleted"));
    let mut stream = retrying_object_watch(api, name, |failure| {
        tracing::info!(error = %failure.error, "waiting for the certificate");
    });
    loop {
        let request = stream.next().await.flatten().ok_or_else(gone)?;
        let status = request.status.unwrap_or_default();
        for condition in status.conditions.unwrap_or_default() {
            if condition.reason.as_deref() == Some(NAME_IN_USE) {
                return Err(NameTaken(node.to_owned()).into());
            }
            if matches!(condition.type_.as_str(), "Denied" | "Failed") {
                return Err(EnrollError::Refused(format!(
                    "the request {name} was {}: {}",
                    condition.type_.to_lowercase(),
                    condition.message.unwrap_or_default()
                )));
            }
        }
        if let Some(certificate) = status.certificate {
            return String::from_utf8(certificate.0).map_err(|e| EnrollError::Certificate(e.into()));
        }
    }
}
