//! Keeps containers' logs from filling the disk: a log that is too long is rotated, the runtime opens a new one, old ones are deleted.
//!
//! CRI leaves this to the agent. Sizes are polled at the kubelet's interval; a watch on every log would cost more than it saves.
//!
//! Upstream: `pkg/kubelet/logs`.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_cri::v1::{Container, ContainerState};
use k8s_openapi::jiff::Timestamp;
use node_core::config::KubeletConfig;
use node_core::labels;
use node_core::tasks::Tasks;

use crate::cri::Cri;
use crate::logs;

/// The kubelet's `containerLogMaxSize`, `containerLogMaxFiles` and `containerLogMonitorInterval`.
#[derive(Debug, Clone, Copy)]
struct Limits {
    bytes: u64,
    files: usize,
    period: Duration,
}

pub fn start(tasks: &Tasks, cri: &Cri, config: &KubeletConfig) {
    let limits = Limits {
        bytes: config.container_log_max_size,
        files: config.container_log_max_files,
        period: config.container_log_monitor_interval,
    };
    tasks.keep_running("log-rotation", cri.clone(), move |cri| run(cri, limits));
}

/// Never returns.
async fn run(cri: Cri, limits: Limits) {
    loop {
        tokio::time::sleep(limits.period).await;
        let containers = match cri.list_containers(&[]).await {
            Ok(containers) => containers,
            Err(_) => continue,
        };
        let running = containers
            .iter()
            .filter(|c| c.state() == ContainerState::ContainerRunning);
        for (container, path) in running.filter_map(|c| log_path(c).map(|p| (c, p))) {
            let length = tokio::fs::metadata(&path).await.map_or(0, |m| m.len());
            if length <= limits.bytes {
                continue;
            }
            if let Err(error) = rotate(&cri, &container.id, &path, limits.files).await {
                tracing::warn!(%error, path = %path.display(), "failed to rotate a container log");
            }
        }
    }
}

/// Where the container's log is, according to its labels.
fn log_path(container: &Container) -> Option<PathBuf> {
    let get = |map: &HashMap<String, String>, key: &str| map.get(key).cloned();
    let label = |key: &str| get(&container.labels, key);
    let directory = logs::log_directory(
        &label(labels::POD_NAMESPACE)?,
        &label(labels::POD_NAME)?,
        &label(labels::POD_UID)?,
    );
    let count: u32 = get(&container.annotations, labels::RESTART_COUNT)?
        .parse()
        .ok()?;
    let file = logs::log_path(&label(labels::CONTAINER_NAME)?, count);
    Some(Path::new(&directory).join(file))
}

#[derive(Debug, thiserror::Error)]
enum RotateError {
    #[error("failed to rename the log: {0}")]
    Rename(#[source] std::io::Error),
    #[error("the runtime failed to reopen the log: {}", .0.message())]
    Reopen(tonic::Status),
    #[error("failed to remove old logs: {0}")]
    RemoveOld(#[source] std::io::Error),
}

async fn rotate(cri: &Cri, id: &str, path: &Path, files: usize) -> Result<(), RotateError> {
    let stamp = Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string();
    let aside = PathBuf::from(format!("{}.{stamp}", path.display()));
    tokio::fs::rename(path, &aside)
        .await
        .map_err(RotateError::Rename)?;
    if let Err(status) = cri.reopen_log(id).await {
        // The runtime still writes to the old file: it must be found under its name.
        tokio::fs::rename(&aside, path)
            .await
            .map_err(RotateError::Rename)?;
        return Err(RotateError::Reopen(status));
    }
    for old in surplus(path, files).map_err(RotateError::RemoveOld)? {
        tokio::fs::remove_file(old)
            .await
            .map_err(RotateError::RemoveOld)?;
    }
    Ok(())
}

/// Logs rotated beyond those that are kept.
fn surplus(path: &Path, files: usize) -> std::io::Result<Vec<PathBuf>> {
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(Vec::new());
    };
    let prefix = format!("{}.", name.to_string_lossy());
    let entries = std::fs::read_dir(directory)?.flatten();
    let ours = entries.filter(|e| e.file_name().to_string_lossy().starts_with(&prefix));
    let mut found: Vec<PathBuf> = ours.map(|e| e.path()).collect();
    // The stamp in the name sorts by time.
    found.sort();
    let keep = files.saturating_sub(1);
    Ok(found[..found.len().saturating_sub(keep)].to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_go_first() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        for stamp in 1..=6 {
            std::fs::write(dir.path().join(format!("0.log.2024010{stamp}-000000")), "")
                .expect("written");
        }
        std::fs::write(dir.path().join("10.log.20240101-000000"), "").expect("written");
        let names: Vec<String> = surplus(&path, 5)
            .expect("listed")
            .iter()
            .filter_map(|p| p.extension().map(|e| e.to_string_lossy().into_owned()))
            .collect();
        assert_eq!(names, ["20240101-000000", "20240102-000000"]);
    }
}
