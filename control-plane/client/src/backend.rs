//! The boundary to the API server: one request in, one response out, and a stream of changes per resource.
//!
//! The API server implements [`Backend`]; everything else in the control plane only calls it.

use std::pin::Pin;
use std::sync::Arc;

use api_machinery::Status;
use bytes::Bytes;
use dyn_async::dyn_async;
use futures::Stream;

/// The identity of a caller, as the authorizer and the audit log see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub groups: Vec<String>,
}

impl User {
    /// Returns the user `system:apiserver`, as which the API server makes its own requests. That user has all permissions.
    pub fn api_server() -> Arc<Self> {
        Arc::new(Self {
            name: "system:apiserver".into(),
            groups: vec!["system:masters".into(), "system:authenticated".into()],
        })
    }

    /// A controller's own identity, `system:serviceaccount:kube-system:NAME`.
    pub fn controller(name: &str) -> Arc<Self> {
        Arc::new(Self {
            name: format!("system:serviceaccount:kube-system:{name}"),
            groups: vec![
                "system:serviceaccounts".into(),
                "system:serviceaccounts:kube-system".into(),
                "system:authenticated".into(),
            ],
        })
    }

    /// Creates the user of a component that has its own user name, such as `system:kube-scheduler`.
    pub fn component(name: &str) -> Arc<Self> {
        Arc::new(Self { name: name.into(), groups: vec!["system:authenticated".into()] })
    }
}

/// The HTTP method of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Get,
    Post,
    Put,
    Patch,
    Delete,
}

/// The media type of an in-process status update whose body leaves out the object's `spec`. Admission and the audit log see the object with
/// its stored `spec`.
pub const WITHOUT_SPEC: &str = "application/json;spec=stored";

/// One in-process request, with the same parts as an HTTP request.
#[derive(Clone, Debug)]
pub struct Call {
    pub user: Arc<User>,
    pub verb: Verb,
    /// Path and query, e.g. `/api/v1/namespaces/default/pods?limit=5`.
    pub path: String,
    /// The media type of the body. It is `application/json`, except for a patch and for a status update that uses [`WITHOUT_SPEC`].
    pub content_type: &'static str,
    pub body: Bytes,
    /// The leadership term under which the writer acts. The store rejects the write if that term has ended.
    pub fence: Option<Bytes>,
}

/// One change of one resource. `json` is the object in its storage version, resourceVersion included.
#[derive(Clone, Debug)]
pub enum RawEvent {
    /// The object exists now in this form (created or changed).
    Applied { json: Bytes },
    /// The object is gone; `json` is its last state.
    Deleted { json: Bytes },
    /// All objects that existed when the watch began have been delivered.
    Synced,
    /// The stream restarts because history was lost. The receiver must discard its state: all objects follow, then `Synced`.
    Restarted,
}

/// An endless stream of the changes of one resource.
pub type WatchStream = Pin<Box<dyn Stream<Item = RawEvent> + Send>>;

/// The interface through which other components in the process call the API server.
#[dyn_async]
pub trait Backend: Send + Sync + 'static {
    /// Runs the call through the API server's whole request pipeline. Returns the JSON body of the response, or the `Status` that an HTTP
    /// client would have received.
    async fn call(&self, call: Call) -> Result<Bytes, Status>;

    /// Returns whether the store behind the API would commit the renewal of a Lease now.
    fn commits(&self) -> bool {
        true
    }

    /// Watches a resource: the stream yields all existing objects, and then every change. It performs no authorization, because it is meant
    /// for the trusted shared informers.
    fn watch(&self, group: &str, plural: &str) -> Result<WatchStream, Status>;

    /// Starts a watch like [`Backend::watch`], but the watch may leave out the objects that are not in `_namespace`, unless that is empty.
    fn watch_namespace(&self, group: &str, plural: &str, _namespace: &str) -> Result<WatchStream, Status> {
        self.watch(group, plural)
    }

    /// Starts a watch like [`Backend::watch`], but the watch may leave out the objects that do not match the field selector `_fields`.
    fn watch_matching(&self, group: &str, plural: &str, _fields: &str) -> Result<WatchStream, Status> {
        self.watch(group, plural)
    }

    /// Starts a watch like [`Backend::watch`], but the watch may leave out updates that change none of the `metadata` fields that are named
    /// in `_members`.
    fn watch_metadata(
        &self,
        group: &str,
        plural: &str,
        _members: &'static [&'static str],
    ) -> Result<WatchStream, Status> {
        self.watch(group, plural)
    }
}
