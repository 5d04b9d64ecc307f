//! What an admission plugin is: one stage of every write, between decoding and storing.
//!
//! Plugins are rows of one ordered table that the pipeline walks twice: `admit` may change the object, `validate` may
//! only refuse it. This file knows no plugin.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/interfaces.go`.

mod attributes;
mod options;
mod reinvocation;

use api_machinery::{Status, StrictError, Text};
use async_trait::async_trait;
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;

pub use attributes::{Attributes, GroupVersionKind, Operation};
pub use options::{DeleteOptions, OperationOptions};

/// Another object that changes with the request's own, in one transaction: both or neither.
#[derive(Debug)]
pub struct CompanionWrite {
    pub group: &'static str,
    /// Plural.
    pub resource: &'static str,
    /// As it shall be, at the resourceVersion that it was read at: if it has another by then, nothing is written and the
    /// plugin is asked again.
    pub object: Value,
}

/// What a plugin wants of the write itself.
#[derive(Debug, Default)]
pub struct CommitPlan {
    pub companions: Vec<CompanionWrite>,
    /// Others who would change the same wait until the write is done.
    pub lock: Option<OwnedMutexGuard<()>>,
}

/// One admission plugin.
#[async_trait]
pub trait Admission: Send + Sync + 'static {
    /// Upstream's name of it, as in `--enable-admission-plugins`.
    fn name(&self) -> &'static str;

    /// Whether it has anything to say about such a write; asked before the other two.
    fn handles(&self, attributes: &Attributes) -> bool;

    /// Whether it may read any field of such a write; asked before the objects are there. Unless some plugin does,
    /// `metadata.managedFields` are null, and so are parts of `spec` in deletions and changes of status (ADR 0090).
    fn reads_whole_object(&self, _attributes: &Attributes) -> bool {
        false
    }

    /// May change `attributes.object`.
    async fn admit(&self, _attributes: &mut Attributes) -> Result<(), Status> {
        Ok(())
    }

    /// May only refuse.
    async fn validate(&self, _attributes: &Attributes) -> Result<(), Status> {
        Ok(())
    }

    /// May refuse, or say what must change along with the object. Asked last, before each attempt to write it.
    async fn plan_commit(&self, _attributes: &Attributes) -> Result<CommitPlan, Status> {
        Ok(CommitPlan::default())
    }
}

/// A resource under one of the names and versions that it is served by, and what the body of a request is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceMapping {
    pub group: Text,
    pub version: Text,
    /// Plural.
    pub resource: Text,
    /// Empty for the resource itself.
    pub subresource: Text,
    pub kind: GroupVersionKind,
}

/// Equivalent resources, conversion and defaulting, for plugins that pass objects to webhooks and policies in another version.
#[async_trait]
pub trait ObjectInterfaces: Send + Sync + 'static {
    /// Every mapping of the same objects (all versions of a resource, and another group's resource over the same storage), in
    /// upstream's order. The one that is asked about is among them.
    fn equivalents(&self, group: &str, resource: &str, subresource: &str) -> Vec<ResourceMapping>;

    /// Converts an object between two equivalent resources.
    async fn convert(
        &self,
        object: Value,
        from: &ResourceMapping,
        to: &ResourceMapping,
    ) -> Result<Value, Status>;

    /// Makes of what others sent an object as it is decoded from a client: checked against its type, without fields that the
    /// type does not have, with all defaults. Returns the dropped fields.
    ///
    /// # Errors
    /// 500 for what does not fit the type: no client is to blame.
    fn complete(
        &self,
        mapping: &ResourceMapping,
        object: &mut Value,
    ) -> Result<Vec<StrictError>, Status>;

    /// An object with everything that a configuration states, as server-side apply merges it. `apiVersion` and `kind` are the
    /// object's in any case.
    ///
    /// # Errors
    /// For a configuration that does not fit the type.
    fn merge(
        &self,
        mapping: &ResourceMapping,
        object: &Value,
        config: Value,
    ) -> Result<Value, String>;

    /// The resource whose objects are of a kind, and whether they are namespaced.
    fn resource_of(&self, kind: &GroupVersionKind) -> Option<(ResourceMapping, bool)>;
}
