//! Defragmentation: immediately frees the space of what compactions have removed, while the member keeps serving.

use super::Store;
use crate::{Error, limits, threads};

impl Store {
    /// Rewrites this member's state without the values that compactions have removed. Calls run one at a time, and a rewrite that has
    /// started continues if its caller cancels.
    ///
    /// # Errors
    ///
    /// [`Error::NoSpace`] if a copy of the state would leave the disk nearly full.
    pub async fn defragment(&self) -> Result<(), Error> {
        let turn = self.inner.defragmenting.clone().lock_owned().await;
        let floor = self.inner.view.load().horizon.compacted;
        self.wait_until_cleaned(floor).await?;
        let engine = self.inner.view.load().snapshot.engine().clone();
        let disk = self.inner.disk.clone();
        let rewrite = move || {
            let _turn = turn;
            // Families are rewritten one at a time, and the old files of each go only at its end.
            let (_, live_bytes) = engine.size();
            let needed_bytes = live_bytes + engine.table_bytes() + 2 * limits::DISK_RESERVE_BYTES;
            if !disk.has_space_for(needed_bytes) {
                tracing::warn!(needed_bytes, "refused to defragment: free more space on the disk");
                return Err(Error::NoSpace);
            }
            tracing::info!("started to defragment");
            engine
                .defragment()
                .inspect(|()| tracing::info!("finished defragmenting"))
                .inspect_err(|error| tracing::warn!(%error, "failed to defragment"))
                .map_err(|error| Error::Storage(error.to_string()))
        };
        threads::spawn_blocking(rewrite).await.map_err(|_| Error::Stopped)?
    }
}
