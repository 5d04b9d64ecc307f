//! The errors with which an agent fails to start or has to stop. Failures of single pods are not agent errors: they are reported in Events
//! and in the pod's status.

use std::path::PathBuf;

/// An error that ends the agent.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The list of API servers is empty, or an entry is not of the form `https://HOST:PORT`.
    #[error("API server address {0:?} is not of the form https://HOST:PORT")]
    ServerAddress(String),
    /// A certificate or key cannot be read or cannot be used.
    #[error("TLS identity: {what}: {source}")]
    Identity {
        /// The part of the TLS identity that cannot be used.
        what: &'static str,
        /// The reason why the certificate or key cannot be used.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// An operation on one of the agent's own files or directories failed.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// The path of the file or directory on which the failed operation was tried.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// A port cannot be bound.
    #[error(transparent)]
    Listen(#[from] node_io::connections::ListenError),
    /// The container runtime cannot be set up.
    #[error("container runtime {endpoint}: {source}")]
    Runtime {
        /// The endpoint of the container runtime that was requested.
        endpoint: String,
        /// The reason why the container runtime cannot be set up.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The configured resource reservations or CPU settings cannot be met on this machine.
    #[error(transparent)]
    Resources(Box<dyn std::error::Error + Send + Sync>),
    /// Another machine has the node's name.
    #[error(transparent)]
    NameTaken(#[from] NameTaken),
    /// The API server rejected the registration of this node.
    #[error("register node {name}: {source}")]
    Register {
        /// The node's name.
        name: String,
        /// The API's error.
        #[source]
        source: Box<kube::Error>,
    },
}

/// The error for a node name whose Node object already belongs to another machine.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the Node {0:?} belongs to another machine: give this one a name of its own with --node-name, or, if that machine is \
     gone or this is its reinstallation, free the name with `kubectl delete node {0}`"
)]
pub struct NameTaken(pub String);

impl AgentError {
    /// Wraps an I/O error with the path that it is about.
    pub fn io(path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> AgentError {
        let path = path.into();
        move |source| AgentError::Io { path, source }
    }

    /// Returns a function that converts a gRPC error about the volumes in the directory `path` into an agent error that names the
    /// directory.
    pub fn volumes(path: &std::path::Path) -> impl FnOnce(tonic::Status) -> AgentError {
        let failed = AgentError::io(path);
        move |status| failed(std::io::Error::other(status.message().to_string()))
    }
}

/// Formats several errors in one line, as upstream's `utilerrors.Aggregate` does. Each distinct message appears once, and the list is in
/// brackets if there are several.
pub fn aggregate(errors: &[impl std::error::Error]) -> String {
    let mut messages = Vec::new();
    for message in errors.iter().map(ToString::to_string) {
        if !messages.contains(&message) {
            messages.push(message);
        }
    }
    match messages.as_slice() {
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    }
}
