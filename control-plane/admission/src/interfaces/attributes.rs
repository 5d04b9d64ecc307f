//! One write, as admission sees it: upstream's `admission.Attributes`.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/attributes.go`.

use std::sync::Arc;
use std::time::Instant;

use api_machinery::{Text, group_version};
use auth::UserInfo;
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
    /// As admission reviews write it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// What an object is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GroupVersionKind {
    pub group: Text,
    pub version: Text,
    pub kind: Text,
}

impl GroupVersionKind {
    /// `v1`, `apps/v1`.
    pub fn api_version(&self) -> String {
        group_version(&self.group, &self.version)
    }
}

/// One write, as admission sees it.
#[derive(Debug, Default)]
pub struct Attributes {
    pub operation: Operation,
    /// The verb that the request was authorized with. It tells a `patch` from an `update`.
    pub verb: &'static str,
    pub group: String,
    /// The request's version. `object` and `old` are of it.
    pub version: String,
    /// Plural.
    pub resource: String,
    pub subresource: String,
    /// What the request's body is: the resource's kind, or that of a subresource with a body of its own (`Scale`, `Binding`).
    pub kind: GroupVersionKind,
    /// Empty for cluster-scoped kinds; a namespace is in itself.
    pub namespace: String,
    /// May be empty on create with `generateName`.
    pub name: String,
    /// The new object; none on delete. While plugins `admit` it is what the client sent; while they `validate`, what will be
    /// stored.
    pub object: Option<Value>,
    /// The object before; none on create.
    pub old: Option<Arc<Value>>,
    pub user: Arc<UserInfo>,
    pub dry_run: bool,
    pub options: OperationOptions,
    /// When the request times out; none for streams.
    pub deadline: Option<Instant>,
    /// Collects warnings and audit annotations.
    pub recorder: Arc<RequestRecorder>,
    /// Which mutating webhooks and policies are to be called again.
    pub reinvocation: ReinvocationContext,
}

impl Attributes {
    /// Whether this is about a resource itself (or the subresource named with a slash: `pods/binding`).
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
