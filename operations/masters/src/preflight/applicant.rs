//! The preflight check of whether the cluster would let a machine join. It has both sides: the request that the machine sends before it
//! joins, and the decision that a master makes about it.

use std::net::SocketAddr;
use std::path::Path;

use api_machinery::Status;
use http::header::CONTENT_TYPE;
use k8s_openapi::api::core::v1::Node;
use node::{NameTaken, NodeKey};
use raft_store::Store;
use serde::{Deserialize, Serialize};

use crate::join::{DryRun, JoinRequest};
use crate::join_token::Role;
use crate::member::peer_url;
use crate::{Options, PATH, admission, node_name, retired, witness};

/// The HTTP status with which a master refuses a join.
const CONFLICT: u16 = 409;

/// A machine that has not joined the cluster yet, described by the role and identity with which it would ask to join.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Applicant {
    Agent { name: String, node_key: String },
    Master { request: JoinRequest, node_key: Option<String> },
    Witness(witness::JoinRequest),
}

/// The cluster's answer to a dry run of a join: whether it would admit the machine that an [`Applicant`] describes.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    Admitted,
    /// The machine may join, but the operator should know this about the other members.
    Warned(String),
    Refused(String),
    /// The requested name belongs to an existing Node that has no node key, which is the public key that ties a Node to its machine. That
    /// Node may have been registered by a kubelet that has just stopped on the same machine. The name becomes free once the Node is no
    /// longer Ready.
    NameInUse(String),
    /// It is unknown whether the machine could join, because the cluster is unavailable.
    Unknown,
}

impl Applicant {
    /// Describes this machine as an agent that wants to join under `name`. Returns `None` if the current user cannot read the node's key,
    /// which is needed to tell whether an existing Node belongs to this machine.
    pub fn agent(data_dir: &Path, name: String) -> Option<Self> {
        let node_key = expected_node_key(data_dir)?;
        Some(Self::Agent { name, node_key })
    }

    /// Describes this machine as a master that asks to join a cluster. Returns `None` if a start with these options would not join a
    /// cluster, or if this user cannot read the node's key.
    pub fn master(options: &Options, name: &str, peer: SocketAddr) -> Option<Self> {
        let node_key = if options.disable_agent { None } else { Some(expected_node_key(&options.data_dir)?) };
        let request = JoinRequest::new(options, name, peer_url(peer.ip(), peer.port()));
        crate::MasterDirectory::read(&options.data_dir.join("server"))
            .lacks_store()
            .then_some(Self::Master { request, node_key })
    }

    pub fn witness(name: String, address: SocketAddr) -> Self {
        Self::Witness(witness::JoinRequest { name, address, request: String::new() })
    }

    /// Returns the role in which the machine asks to join the cluster: agent, server or witness. Its join token must allow that role.
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Agent { .. } => Role::Agent,
            Self::Master { .. } => Role::Server,
            Self::Witness(_) => Role::Witness,
        }
    }

    /// Asks the cluster whether this machine may join it. `client` must authenticate with a join token.
    pub async fn ask(&self, client: &kube::Client) -> Verdict {
        match self {
            Self::Agent { name, node_key } => {
                let node = kube::Api::<Node>::all(client.clone()).get_opt(name).await;
                node.map_or(Verdict::Unknown, |node| node_verdict(node.as_ref(), name, node_key))
            }
            Self::Master { request, node_key } => dry_run(client, PATH, request, node_key.as_deref()).await,
            Self::Witness(request) => dry_run(client, &format!("{PATH}/witness"), request, None).await,
        }
    }

    /// Returns whether the cluster would admit this applicant. It runs on a master, after the applicant has proven that it knows a
    /// pre-shared token. `server` is the path of `DATA_DIR/server`.
    pub(crate) async fn review(&self, store: &Store, server: &Path) -> Verdict {
        let outcome = match self {
            Self::Agent { name, node_key } => {
                let node = node_name::find(store, name).await;
                return node.map_or(Verdict::Unknown, |node| node_verdict(node.as_ref(), name, node_key));
            }
            Self::Master { request, node_key } => {
                admission::dry_run_master(store, server, request, node_key.as_deref()).await
            }
            Self::Witness(request) => admission::dry_run_witness(store, request).await,
        };
        match outcome {
            Ok(()) => retired::join_warning(store).await.map_or(Verdict::Admitted, Verdict::Warned),
            Err(Status { code: CONFLICT, message, .. }) => Verdict::Refused(message),
            Err(_) => Verdict::Unknown,
        }
    }
}

fn expected_node_key(data_dir: &Path) -> Option<String> {
    NodeKey::expected_public(&data_dir.join("agent")).ok()
}

/// Decides whether an agent with the public key `key` may join under the name `name`. `node` is the existing Node with that name, if there
/// is one.
fn node_verdict(node: Option<&Node>, name: &str, key: &str) -> Verdict {
    let why = || NameTaken(name.to_owned()).to_string();
    match node.filter(|node| node_name::is_taken(node, key)) {
        None => Verdict::Admitted,
        Some(node) if NodeKey::of(node).is_some() => Verdict::Refused(why()),
        Some(_) => Verdict::NameInUse(why()),
    }
}

/// Sends a join request as a dry run.
async fn dry_run(client: &kube::Client, path: &str, join: &impl Serialize, node_key: Option<&str>) -> Verdict {
    let body = serde_json::to_vec(&DryRun { dry_run: join }).expect("the request is JSON");
    let mut request = http::Request::post(path).header(CONTENT_TYPE, "application/json");
    if let Some(key) = node_key {
        request = request.header(node_name::HEADER, key);
    }
    let request = request.body(body).expect("the path and the headers are valid");
    match client.request::<serde_json::Value>(request).await {
        Ok(response) => response["warning"].as_str().map_or(Verdict::Admitted, |why| Verdict::Warned(why.to_owned())),
        Err(kube::Error::Api(status)) if status.code == CONFLICT => Verdict::Refused(status.message.clone()),
        Err(_) => Verdict::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_dry_run_request_does_not_deserialize_as_a_real_join_request() {
        fn check<T: Serialize + DeserializeOwned>(dry_run: T) {
            let real = serde_json::to_vec(&dry_run).unwrap();
            let nested = serde_json::to_vec(&DryRun { dry_run }).unwrap();
            assert!(serde_json::from_slice::<T>(&nested).is_err());
            assert!(serde_json::from_slice::<DryRun<T>>(&real).is_err());
        }
        check(JoinRequest::new(&Options::default(), "a", "https://192.0.2.1:2380".into()));
        check(witness::JoinRequest {
            name: "a".into(),
            address: "192.0.2.1:2380".parse().unwrap(),
            request: String::new(),
        });
    }

    #[test]
    fn preflight_refuses_an_agent_only_if_the_node_of_its_name_has_another_machines_node_key() {
        let why = || NameTaken("a".to_owned()).to_string();
        for (owner, ready, expected) in [
            (Some("own"), "True", Verdict::Admitted),
            (Some("other"), "Unknown", Verdict::Refused(why())),
            (None, "True", Verdict::NameInUse(why())),
            (None, "Unknown", Verdict::Admitted),
        ] {
            let annotations = owner.map(|key| json!({"xebec.io/node-key": key}));
            let node = json!({"metadata": {"annotations": annotations},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            let node: Node = serde_json::from_value(node).unwrap();
            assert_eq!(node_verdict(Some(&node), "a", "own"), expected);
        }
    }
}
