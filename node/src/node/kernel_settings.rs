//! Node-wide sysctls, with the kubelet's values: the machine reboots after a kernel panic, and memory may be
//! overcommitted.
//!
//! Upstream: `pkg/kubelet/cm/container_manager_linux.go`.

use std::path::Path;
use std::time::Duration;

const ROOT: &str = "/proc/sys";
/// How often the node-wide sysctls are checked.
const PERIOD: Duration = Duration::from_secs(8);

const SETTINGS: [(&str, i64); 6] = [
    // Memory is counted when it is used: many programs reserve much more.
    ("vm/overcommit_memory", 1),
    // One container without memory is no reason to stop the machine.
    ("vm/panic_on_oom", 0),
    // Seconds until the reboot after a kernel panic. An oops counts as a panic.
    ("kernel/panic", 10),
    ("kernel/panic_on_oops", 1),
    // Each container has a key of root's.
    ("kernel/keys/root_maxkeys", 1_000_000),
    ("kernel/keys/root_maxbytes", 25_000_000),
];

/// Sets each required node-wide sysctl that does not have the required value yet. Failures are only logged, since pods can run anyway.
pub(crate) fn apply() {
    for (name, value) in SETTINGS {
        if let Err(error) = set(Path::new(ROOT), name, value) {
            tracing::warn!(%error, name, value, "failed to set a sysctl");
        }
    }
}

/// Restores the node-wide sysctls whenever somebody changes them, forever. Failures are not logged again after [`apply`] has logged them.
pub(crate) async fn keep_running() {
    loop {
        tokio::time::sleep(PERIOD).await;
        for (name, value) in SETTINGS {
            let _ = set(Path::new(ROOT), name, value);
        }
    }
}

fn set(root: &Path, name: &str, value: i64) -> std::io::Result<()> {
    let path = root.join(name);
    if std::fs::read_to_string(&path)?.trim() == value.to_string() {
        return Ok(());
    }
    std::fs::write(path, value.to_string())?;
    tracing::info!(name, value, "set a sysctl");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_a_sysctl_succeeds_if_its_file_exists_and_fails_otherwise() {
        let root = tempfile::tempdir().expect("a directory");
        let file = root.path().join("panic");
        std::fs::write(&file, "0\n").expect("a file");
        set(root.path(), "panic", 10).expect("set");
        assert_eq!(std::fs::read_to_string(file).expect("a file"), "10");
        assert!(set(root.path(), "none", 1).is_err());
    }
}
