//! Makes sure that containerd has the pause image, and the images from the archive files in the node's image folder. It checks this at
//! startup, when an archive is put into that folder, and periodically.
//!
//! This module must not know how an import is done.

use std::time::Duration;

use health::Check;
use node_core::dir_watch::DirWatch;
use rustix::fs::inotify::WatchFlags;
use tokio::time::{sleep, timeout};

use super::importer::{Importer, is_archive};
use super::layers::Layers;
use super::{ImageError, ImagesConfig};
use crate::containerd::{Api, PAUSE_IMAGE};
use crate::cri::{Cri, Hold};

/// How often containerd's images are compared with the image archives. This periodic check also notices archives that were added as hard
/// links, and images that were removed from containerd.
const PERIOD: Duration = Duration::from_secs(5);
/// The retry interval while containerd does not respond.
const RUNTIME_RETRY: Duration = Duration::from_millis(200);
/// How long new pods wait for the import of the image archives that exist when the agent starts. Without the wait, the pods would fail to
/// pull those images.
const INITIAL_IMPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps the pause image and the archives of the node's image folder imported into containerd, and never returns. Releases
/// [`Hold::Images`] when pods can start. `check` fails while missing images keep pods from starting, and `archives_check` while an archive
/// is not imported.
pub async fn watch(config: ImagesConfig, cri: Cri, check: Check, archives_check: Check) {
    let mut images = Images {
        importer: Importer::new(&config, Api::new(&cri)),
        layers: Layers::new(&config, Api::new(&cri)),
        is_first_round: true,
        cri,
    };
    let (mut folder, mut complete) = (None, Vec::new());
    loop {
        // Before the round, so that nothing that comes meanwhile is missed. Without it the timer does the work.
        folder = folder.or_else(|| watch_folder(&config));
        let outcome = images.round(&complete).await;
        // A containerd that is down has a check of its own.
        if outcome.is_err() && images.cri.version().await.is_err() {
            sleep(RUNTIME_RETRY).await;
            continue;
        }
        check.record(&outcome);
        let in_folder = |problem| format!("in {}: {problem}", config.archives().display());
        archives_check.record_causes(images.importer.problems().into_iter().map(in_folder));
        let announced = timeout(PERIOD, next_archives(folder.as_ref())).await;
        complete = announced.unwrap_or_default();
    }
}

struct Images {
    cri: Cri,
    importer: Importer,
    layers: Layers,
    is_first_round: bool,
}

impl Images {
    async fn round(&mut self, complete: &[String]) -> Result<(), ImageError> {
        self.layers.repair_once().await?;
        let present = self.importer.present().await?;
        if !present.iter().any(|image| image == PAUSE_IMAGE) {
            self.importer.import_pause().await?;
        }
        let is_first_round = std::mem::take(&mut self.is_first_round);
        let is_complete = |name: &str| is_first_round || complete.iter().any(|one| one == name);
        {
            let layers = &mut self.layers;
            let imports = self.importer.import_archives(&present, is_complete, layers);
            let mut imports = std::pin::pin!(imports);
            let in_time = timeout(INITIAL_IMPORT_TIMEOUT, &mut imports).await;
            self.cri.gate().release(Hold::Images);
            if in_time.is_err() {
                imports.await;
            }
        }
        // Those of the pause image, and of pulls.
        self.layers.sync().await;
        Ok(())
    }
}

fn watch_folder(config: &ImagesConfig) -> Option<DirWatch> {
    let dir = config.archives();
    std::fs::create_dir_all(&dir).ok()?;
    // A file is complete when its writer closes it or when it is moved into the folder.
    DirWatch::new(&dir, WatchFlags::CLOSE_WRITE | WatchFlags::MOVED_TO).ok()
}

/// Waits until image archives in the watched `folder` have been written completely, and returns their file names.
async fn next_archives(folder: Option<&DirWatch>) -> Vec<String> {
    while let Some(folder) = folder
        && let Ok(mut changes) = folder.changes().await
    {
        changes.names.retain(|name| is_archive(name));
        if !changes.names.is_empty() || changes.overflow {
            return changes.names;
        }
    }
    std::future::pending().await
}
