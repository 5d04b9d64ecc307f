//! What controller-runtime's envtest needs besides a [`crate::Cluster`]: a directory of programs for `KUBEBUILDER_ASSETS`, a stand-in for
//! the `etcd` program, and a way to make these processes exit when the test process does.

pub mod assets;
pub mod etcd;

use std::os::unix::process::parent_id;
use std::path::Path;
use std::time::Duration;

use api_client::{Client, Informers, ObjectKey, WorkQueue};
use api_machinery::ObjectExt;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use serde_json::Value;

use crate::reconcile::{finish_deletion, reconcile};

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The name prefix of envtest's own temporary directories.
const TEMPORARY: &str = "k8s_test_framework_";

/// Completes when the current parent process has ended. It then removes `directory`, if envtest would have done so.
///
/// `PR_SET_PDEATHSIG` is not used, because it fires when the parent's thread ends, and the threads of a Go test program may end while the
/// test continues.
pub fn parent_ended(directory: Option<&Path>) -> impl Future<Output = ()> {
    let parent = parent_id();
    async move {
        while parent_id() == parent {
            tokio::time::sleep(PARENT_POLL_INTERVAL).await;
        }
        if let Some(directory) = directory
            && directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with(TEMPORARY))
        {
            // Nobody is left to read an error.
            let _ = std::fs::remove_dir_all(directory);
        }
    }
}

/// Finishes the deletion of terminating pods. A pod that a test has bound to a Node has no agent that confirms its deletion, and would
/// block the deletion of its namespace forever.
pub(crate) async fn finish_pod_deletions(client: Client) {
    let (informers, client) = (Informers::new(client.backend().clone()), &client);
    let (pods, namespaces, queue) = (informers.get::<Pod>(), &informers.get::<Namespace>(), WorkQueue::new());
    let (all, changed) = (pods.clone(), queue.clone());
    namespaces.on_change(move |change| {
        for pod in all.list_namespace(&ObjectKey::of(&**change.object()).name) {
            changed.add(ObjectKey::of(&*pod));
        }
    });
    let sync = |pod: Value| async move {
        match namespaces.get(&ObjectKey::new("", pod.namespace())) {
            Some(namespace) if namespace.metadata.deletion_timestamp.is_some() => finish_deletion(client, &pod).await,
            _ => Ok(()),
        }
    };
    reconcile(pods, queue, sync).await;
}
