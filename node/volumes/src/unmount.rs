//! Unmounts the volumes of a pod that is stopped for a node shutdown but stays assigned to the node. The pod's directory and its `emptyDir`
//! volumes are kept.

use node_core::mounts;

use super::{OperationError, Volumes, blocking};

impl Volumes {
    /// Has the drivers unpublish the pod's volumes. The next setup of the pod publishes them again.
    pub async fn unmount(&self, uid: &str) -> Result<(), OperationError> {
        self.certificates.forget(uid);
        let parts = self.pod_dir(uid).join("volume-subpaths");
        // A driver could not let go of a volume of which a part is mounted elsewhere.
        blocking(move || Ok(mounts::unmount_below(&parts)?)).await?;
        self.claims.tear_down(uid).await
    }

    /// Waits until every volume that no pod uses has been unstaged.
    pub async fn unstaged(&self) {
        self.claims.unstaged().await;
    }
}
