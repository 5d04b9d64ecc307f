//! One write, as admission sees it: upstream's `admission.Attributes`.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/attributes.go`.

use std::sync::Arc;
use std::time::Instant;

use api_machinery::{Text, group_version};
use auth::UserInfo;
use features::Features;
use serde_json::Value;

use super::options::OperationOptions;
use super::reinvocation::ReinvocationContext;
use crate::recorder::RequestRecorder;

/// What a write does to an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Operation {
    #[default]
    Create,
    Update,
    Delete,
    /// Opens a stream (exec, attach, portforward, proxy).
    Connect,
}

impl Operation {
    /// Returns the operation's name as it appears in an AdmissionReview.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The group, version and kind of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GroupVersionKind {
    pub group: Text,
    pub version: Text,
    pub kind: Text,
}

impl GroupVersionKind {
    /// Returns the `apiVersion` string, such as `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        group_version(&self.group, &self.version)
    }
}

/// One write, as admission sees it.
#[derive(Debug)]
pub struct Attributes {
    pub operation: Operation,
    /// The verb that the request was authorized with. It tells a `patch` from an `update`.
    pub verb: &'static str,
    pub group: String,
    /// The API version of the request. `object` and `old` are in this version.
    pub version: String,
    /// The plural resource name.
    pub resource: String,
    pub subresource: String,
    /// The kind of the request body: the resource's kind, or that of a subresource with its own body (`Scale`, `Binding`).
    pub kind: GroupVersionKind,
    /// The object's namespace. It is empty for cluster-scoped kinds, except that a Namespace has its own name here.
    pub namespace: String,
    /// The object's name, which may be empty on a create with `generateName`.
    pub name: String,
    /// The new object, or `None` on delete. During `admit` it is the object that the client sent, and during `validate` the object that
    /// will be stored.
    pub object: Option<Value>,
    /// The existing object, or `None` on create.
    pub old: Option<Arc<Value>>,
    pub user: Arc<UserInfo>,
    /// Whether the server itself writes an object without which it cannot start, such as a system namespace or a default role. Nothing that
    /// users configure may reject such a write, because they could not correct it without the server.
    pub is_bootstrap: bool,
    pub dry_run: bool,
    pub options: OperationOptions,
    /// When the request times out; none for streams.
    pub deadline: Option<Instant>,
    /// Collects warnings and audit annotations.
    pub recorder: Arc<RequestRecorder>,
    /// Which mutating webhooks and policies are to be called again.
    pub reinvocation: ReinvocationContext,
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
}

#[cfg(test)]
impl Default for Attributes {
    fn default() -> Self {
        Self {
            operation: Operation::default(),
            verb: "",
            group: String::new(),
            version: String::new(),
            resource: String::new(),
            subresource: String::new(),
            kind: GroupVersionKind::default(),
            namespace: String::new(),
            name: String::new(),
            object: None,
            old: None,
            user: Arc::default(),
            is_bootstrap: false,
            dry_run: false,
            options: OperationOptions::default(),
            deadline: None,
            recorder: Arc::default(),
            reinvocation: ReinvocationContext::default(),
            features: Features::NEWEST,
        }
    }
}

impl Attributes {
    /// Returns whether the write targets this resource. A subresource must be named with a slash, as in `pods/binding`.
    pub fn is(&self, group: &str, resource: &str) -> bool {
        // Asked some hundred times for each write: most calls need no look at the rest.
        resource.starts_with(&self.resource)
            && self.group == group
            && match resource[self.resource.len()..].strip_prefix('/') {
                Some(subresource) => self.subresource == subresource,
                None => resource.len() == self.resource.len() && self.subresource.is_empty(),
            }
    }
}
