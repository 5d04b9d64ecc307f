//! Creates a PodCertificateRequest, and waits for the signer's answer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{PodCertificateRequest, PodCertificateRequestSpec};
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{Api, PostParams};
use kube::runtime::watcher;
use node_core::objects::WatchedList;
use node_core::spec;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Credential;
use super::key::{self, Key};
use crate::error::CertificateError;

/// The time after which a newly created PodCertificateRequest counts as deleted if the watch has still not shown it, as in the kubelet.
const ASSUME_DELETED: Duration = Duration::from_secs(600);

pub(super) struct Requests {
    client: kube::Client,
    node: watch::Receiver<Arc<Node>>,
    /// The watch of this node's PodCertificateRequests. It exists only while at least one request is waiting for its signer's answer.
    watched: Mutex<Weak<WatchedList<PodCertificateRequest>>>,
    /// Held while a key is generated, so that many pods with RSA keys take only one CPU.
    generating: tokio::sync::Mutex<()>,
}

impl Requests {
    pub(super) fn new(client: kube::Client, node: watch::Receiver<Arc<Node>>) -> Self {
        Self { client, node, watched: Mutex::default(), generating: Default::default() }
    }

    pub(super) async fn generate_key(&self, key_type: String) -> Result<Key, CertificateError> {
        let _turn = self.generating.lock().await;
        tokio::task::spawn_blocking(move || key::generate(&key_type)).await?
    }

    /// Asks the source's signer for a certificate, and waits as long as the request exists.
    pub(super) async fn ask(
        &self,
        pod: &Pod,
        source: &PodCertificateProjection,
        key: &Key,
    ) -> Result<Credential, CertificateError> {
        let namespace = spec::namespace(pod);
        let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref());
        let accounts = Api::<ServiceAccount>::namespaced(self.client.clone(), namespace);
        let account = accounts.get(account.unwrap_or("default")).await;
        let account = account.map_err(|error| CertificateError::ServiceAccount(Box::new(error)))?;
        let node = self.node.borrow().clone();
        let request = new_request(pod, source, &account, &node, key);
        let requests = Api::<PodCertificateRequest>::namespaced(self.client.clone(), namespace);
        let created = requests.create(&PostParams::default(), &request).await;
        let created = created.map_err(|error| CertificateError::Create(Box::new(error)))?;
        let name = (namespace.to_owned(), created.metadata.name.unwrap_or_default());
        let watched = self.watch(&request.spec.node_name);
        let answer = answer(&watched, &name, key).await;
        answer.unwrap_or_else(|| Err(CertificateError::Deleted(format!("{namespace}/{}", name.1))))
    }

    fn watch(&self, node: &str) -> Arc<WatchedList<PodCertificateRequest>> {
        let mut shared = self.watched.lock();
        shared.upgrade().unwrap_or_else(|| {
            let config = watcher::Config::default().fields(&format!("spec.nodeName={node}"));
            let watched = Arc::new(WatchedList::start(Api::all(self.client.clone()), config, || {}));
            *shared = Arc::downgrade(&watched);
            watched
        })
    }
}

/// Waits for the signer's answer to the PodCertificateRequest whose namespace and name are in `name`. Returns `None` if the request is
/// deleted first.
async fn answer(
    watched: &WatchedList<PodCertificateRequest>,
    name: &(String, String),
    key: &Key,
) -> Option<Result<Credential, CertificateError>> {
    let mut requests = watched.subscribe();
    let appears = requests.wait_for(|all| all.as_ref().is_some_and(|all| all.contains_key(name)));
    drop(timeout(ASSUME_DELETED, appears).await.ok()?);
    loop {
        let request = requests.borrow_and_update().as_ref()?.get(name)?.clone();
        if let Some(answer) = Credential::from_answer(&request, &key.pem) {
            return Some(answer);
        }
        requests.changed().await.ok()?;
    }
}

fn new_request(
    pod: &Pod,
    source: &PodCertificateProjection,
    account: &ServiceAccount,
    node: &Node,
    key: &Key,
) -> PodCertificateRequest {
    let owner = OwnerReference {
        api_version: "v1".into(),
        kind: "Pod".into(),
        name: spec::name(pod).into(),
        uid: spec::uid(pod).into(),
        ..OwnerReference::default()
    };
    PodCertificateRequest {
        metadata: ObjectMeta {
            generate_name: Some("req-".into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: PodCertificateRequestSpec {
            signer_name: source.signer_name.clone(),
            pod_name: spec::name(pod).into(),
            pod_uid: spec::uid(pod).into(),
            service_account_name: account.metadata.name.clone().unwrap_or_default(),
            service_account_uid: account.metadata.uid.clone().unwrap_or_default(),
            node_name: node.metadata.name.clone().unwrap_or_default(),
            node_uid: node.metadata.uid.clone().unwrap_or_default(),
            max_expiration_seconds: source.max_expiration_seconds,
            stub_pkc_s10_request: ByteString(key.stub_request.clone()),
            unverified_user_annotations: source.user_annotations.clone(),
        },
        status: None,
    }
}
