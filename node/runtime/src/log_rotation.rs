//! Keeps containers' logs from filling the disk: a log that is too long is rotated, the runtime opens a new one, old ones are
//! compressed and then deleted.
//!
//! CRI leaves this to the agent. Sizes are polled at the kubelet's interval; a watch on every log would cost more than it saves.
//!
//! Upstream: `pkg/kubelet/logs`.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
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

/// Periodically rotates the logs of running containers. Never returns.
async fn run(cri: Cri, limits: Limits) {
    loop {
        tokio::time::sleep(limits.period).await;
        let containers = match cri.list_containers(&[]).await {
            Ok(containers) => containers,
            Err(_) => continue,
        };
        // In one go: a handover to another thread costs more than the system call.
        let logs = tokio::task::spawn_blocking(move || log_sizes(containers)).await;
        for (id, path, size) in logs.unwrap_or_default() {
            let outcome = match size {
                Ok(size) if size >= limits.bytes => rotate(&cri, &id, &path, limits.files).await,
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => recreate(&cri, &id, &path).await,
                _ => Ok(()),
            };
            if let Err(error) = outcome {
                tracing::warn!(%error, path = %path.display(), "failed to rotate a container log");
            }
        }
    }
}

/// Returns the id, the log path and the log size of each running container.
fn log_sizes(mut containers: Vec<Container>) -> Vec<(String, PathBuf, std::io::Result<u64>)> {
    containers.retain(|container| container.state() == ContainerState::ContainerRunning);
    let measure = |container: Container| {
        let path = log_path(&container)?;
        let size = std::fs::metadata(&path).map(|log| log.len());
        Some((container.id, path, size))
    };
    containers.into_iter().filter_map(measure).collect()
}

/// Where the container's log is, according to its labels.
fn log_path(container: &Container) -> Option<PathBuf> {
    let get = |map: &HashMap<String, String>, key: &str| map.get(key).cloned();
    let label = |key: &str| get(&container.labels, key);
    let directory =
        logs::log_directory(&label(labels::POD_NAMESPACE)?, &label(labels::POD_NAME)?, &label(labels::POD_UID)?);
    let count: u32 = get(&container.annotations, labels::RESTART_COUNT)?.parse().ok()?;
    let file = logs::log_path(&label(labels::CONTAINER_NAME)?, count);
    Some(Path::new(&directory).join(file))
}

#[derive(Debug, thiserror::Error)]
enum RotateError {
    #[error("failed to rename the log: {0}")]
    Rename(#[source] std::io::Error),
    #[error("the runtime failed to reopen the log: {}", .0.message())]
    Reopen(tonic::Status),
    #[error("failed to remove or compress old logs: {0}")]
    RemoveOld(#[source] std::io::Error),
}

/// Recreates a container's log after somebody has deleted it, perhaps with its directory. Otherwise the runtime would keep writing to the
/// deleted file, without any limit.
async fn recreate(cri: &Cri, id: &str, path: &Path) -> Result<(), RotateError> {
    // If this fails, the runtime's error says why.
    let _ = tokio::fs::create_dir_all(path.parent().unwrap_or(path)).await;
    cri.reopen_log(id).await.map_err(RotateError::Reopen)
}

async fn rotate(cri: &Cri, id: &str, path: &Path, files: usize) -> Result<(), RotateError> {
    // First, so that a full disk has space for the new log.
    let log = path.to_owned();
    let pruned = tokio::task::spawn_blocking(move || prune(&log, files)).await;
    let stamp = Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string();
    let aside = PathBuf::from(format!("{}.{stamp}", path.display()));
    tokio::fs::rename(path, &aside).await.map_err(RotateError::Rename)?;
    if let Err(status) = cri.reopen_log(id).await {
        // The runtime still writes to the old file: it must be found under its name.
        tokio::fs::rename(&aside, path).await.map_err(RotateError::Rename)?;
        return Err(RotateError::Reopen(status));
    }
    pruned.unwrap_or_else(|error| Err(error.into())).map_err(RotateError::RemoveOld)
}

/// Prepares the rotation of the log at `path`. It deletes the oldest rotated logs, so that at most `files` log files exist after the
/// rotation, and compresses the remaining rotated logs.
fn prune(path: &Path, files: usize) -> std::io::Result<()> {
    let rotated = rotated(path)?;
    let (surplus, kept) = rotated.split_at(rotated.len().saturating_sub(files.saturating_sub(2)));
    surplus.iter().try_for_each(std::fs::remove_file)?;
    let mut plain = kept.iter().filter(|log| log.extension().is_none_or(|e| e != "gz"));
    plain.try_for_each(|log| compress(log))
}

fn compress(log: &Path) -> std::io::Result<()> {
    // One name for all logs of the directory, so that a crash leaves at most one such file.
    let draft = log.with_file_name(".compressing");
    let write = || {
        let (mut input, output) = (File::open(log)?, File::create(&draft)?);
        output.set_permissions(input.metadata()?.permissions())?;
        let mut output = GzEncoder::new(output, Compression::fast());
        std::io::copy(&mut input, &mut output)?;
        output.finish()
    };
    write().inspect_err(|_| drop(std::fs::remove_file(&draft)))?;
    std::fs::rename(draft, format!("{}.gz", log.display()))?;
    std::fs::remove_file(log)
}

/// The rotated files of a log, the oldest first.
fn rotated(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(Vec::new());
    };
    let prefix = format!("{}.", name.to_string_lossy());
    let entries = std::fs::read_dir(directory)?.flatten();
    let ours = entries.filter(|e| e.file_name().to_string_lossy().starts_with(&prefix));
    let mut found: Vec<PathBuf> = ours.map(|e| e.path()).collect();
    // The stamp in the name sorts by time.
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_rotated_logs_are_deleted_first() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        for stamp in 1..=6 {
            std::fs::write(dir.path().join(format!("0.log.2024010{stamp}-000000")), "").expect("written");
        }
        std::fs::write(dir.path().join("10.log.20240101-000000"), "").expect("written");
        prune(&path, 4).expect("pruned");
        let kept = [5, 6].map(|day| dir.path().join(format!("0.log.2024010{day}-000000.gz")));
        assert_eq!(rotated(&path).expect("listed"), kept);
        assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 3);
    }
}
