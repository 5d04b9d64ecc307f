//! Sets up the volumes that are only a path, `hostPath` and `emptyDir`, without keeping the pod's other volumes from being refreshed. The
//! path may hang, since the host or the pod may have mounted a file server there.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Volume};
use node_core::path_calls::{Freshness, PathCalls};
use node_core::spec;

use crate::{OperationError, blocking};

const FRESHNESS: Freshness = Freshness { max_age: Duration::ZERO, timeout: Duration::from_secs(5) };

type Outcome = Result<PathBuf, Arc<OperationError>>;

/// The calls of the whole process, by `UID/VOLUME`. A call that hangs outlasts a run of the agent.
static CALLS: LazyLock<PathCalls<Outcome>> = LazyLock::new(PathCalls::default);

/// Runs `work`, which prepares a pod's volume and returns its path. While that hangs, the last outcome is returned.
pub(crate) async fn run(
    pod: &Pod,
    volume: &Volume,
    work: impl FnOnce() -> Result<PathBuf, OperationError> + Send + 'static,
) -> Result<PathBuf, OperationError> {
    let key = Path::new(spec::uid(pod)).join(&volume.name);
    let call = async { Some(blocking(work).await.map_err(Arc::new)) };
    let outcome = CALLS.get(&key, FRESHNESS, call).await.ok_or(OperationError::PathHangs)?;
    outcome.map_err(OperationError::Shared)
}

/// Forgets the outcomes for a pod whose volumes are torn down. A static pod may return with the same uid.
pub(crate) fn forget(pod_uid: &str) {
    CALLS.forget_below(Path::new(pod_uid));
}
