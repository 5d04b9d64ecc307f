//! The interface of an admission plugin, which is one stage of every write, between decoding and storing.
//!
//! The pipeline walks one ordered table of plugins twice: `admit` may change the object, and `validate` may only reject it. This file knows
//! no plugin.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/interfaces.go`.

mod attributes;
mod options;
mod reinvocation;

use api_machinery::{Status, StrictError, Text};
use dyn_async::dyn_async;
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;

pub use attributes::{Attributes, GroupVersionKind, Operation};
pub use options::{DeleteOptions, OperationOptions};

/// A write of another object that is committed atomically with the request's own object.
#[derive(Debug)]
pub struct CompanionWrite {
    pub group: &'static str,
    /// The plural resource name of the object that is written together with the request's own object.
    pub resource: &'static str,
    /// The new state of an object that an admission plugin writes together with the request's own object. It has the resourceVersion at
    /// which the plugin read it. If the stored object has changed since then, nothing is written and the plugin is called again.
    pub object: Value,
}

/// What an admission plugin adds to the transaction that stores a write: other objects to write atomically with it, and a lock to hold
/// meanwhile.
#[derive(Debug, Default)]
pub struct CommitPlan {
    pub companions: Vec<CompanionWrite>,
    /// A lock that is held until the write is done, so that other writes to the same objects wait.
    pub lock: Option<OwnedMutexGuard<()>>,
}

/// One admission plugin.
#[dyn_async]
pub trait Admission: Send + Sync + 'static {
    /// Returns the plugin's upstream name, as in `--enable-admission-plugins`.
    fn name(&self) -> &'static str;

    /// Returns whether the plugin applies to this write. It is called before `admit` and `validate`.
    fn handles(&self, attributes: &Attributes) -> bool;

    /// Returns whether the plugin needs this write's objects with all of their fields. It is called before the objects are available. If no
    /// plugin returns true, `metadata.managedFields` is null, and so are parts of `spec` in deletions and status updates (ADR 0090).
    fn reads_whole_object(&self, _attributes: &Attributes) -> bool {
        false
    }

    /// Runs the plugin's mutating phase, which may change `attributes.object`.
    async fn admit(&self, _attributes: &mut Attributes) -> Result<(), Status> {
        Ok(())
    }

    /// Runs the plugin's validating phase, which may reject the write but not change it.
    async fn validate(&self, _attributes: &Attributes) -> Result<(), Status> {
        Ok(())
    }

    /// Rejects the write, or returns the changes that must be committed with the object. It is called last, before each attempt to store
    /// the object.
    async fn plan_commit(&self, _attributes: &Attributes) -> Result<CommitPlan, Status> {
        Ok(CommitPlan::default())
    }
}

/// An API resource in one specific group and version, and the kind that its request bodies have there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceMapping {
    pub group: Text,
    pub version: Text,
    /// The plural resource name.
    pub resource: Text,
    /// The subresource, or empty for the resource itself.
    pub subresource: Text,
    pub kind: GroupVersionKind,
}

/// Looks up equivalent resources, converts objects between them, and applies defaults. It is for plugins that pass an object to a webhook
/// or policy in a version other than the request's.
#[dyn_async]
pub trait ObjectInterfaces: Send + Sync + 'static {
    /// Returns every mapping that serves the same objects, in upstream's order: all versions of the resource, and another group's resource
    /// over the same storage. The given resource is included.
    fn equivalents(&self, group: &str, resource: &str, subresource: &str) -> Vec<ResourceMapping>;

    /// Converts an object between two equivalent resources.
    async fn convert(&self, object: Value, from: &ResourceMapping, to: &ResourceMapping) -> Result<Value, Status>;

    /// Converts an object of the cache, which may be in a version that is no longer served.
    async fn convert_stored(&self, object: Value, to: &ResourceMapping) -> Result<Value, Status>;

    /// Returns a value that changes with the resource's CRD, or `None` if it has none.
    fn definition(&self, mapping: &ResourceMapping) -> Option<Text>;

    /// Normalizes an object that a webhook or policy returned as if it were decoded from a client: it checks the object against its type,
    /// drops unknown fields and sets all defaults. Returns the dropped fields.
    ///
    /// # Errors
    ///
    /// Returns 500 if the object does not fit its type, because that is not the client's fault.
    fn complete(&self, mapping: &ResourceMapping, object: &mut Value) -> Result<Vec<StrictError>, Status>;

    /// Merges an apply configuration into the object, as server-side apply does. The result always has the object's `apiVersion` and
    /// `kind`.
    ///
    /// # Errors
    ///
    /// Fails if the configuration does not fit the type.
    fn merge(&self, mapping: &ResourceMapping, object: &Value, config: Value) -> Result<Value, String>;

    /// Returns the resource that serves a kind, and whether its objects are namespaced.
    fn resource_of(&self, kind: &GroupVersionKind) -> Option<(ResourceMapping, bool)>;
}
