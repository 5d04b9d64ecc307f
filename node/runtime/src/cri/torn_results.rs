//! Removes the cached CNI results that a power cut or a full disk has left incomplete.
//!
//! The runtime never syncs these files. containerd 1 cannot stop a sandbox with such a result, but can stop one without any.

use std::path::Path;

/// Removes the results of one sandbox from `dir` that are not JSON. They are named `NETWORK-SANDBOX-DEVICE`, and a CNI provider chooses
/// the network's name.
pub(super) fn remove(dir: &Path, sandbox: &str) {
    let infix = format!("-{sandbox}-");
    let is_torn = |text: Vec<u8>| serde_json::from_slice::<serde_json::Value>(&text).is_err();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().contains(&infix) && std::fs::read(&path).is_ok_and(is_torn) {
            match std::fs::remove_file(&path) {
                Ok(()) => tracing::info!(path = %path.display(), "removed an incomplete CNI result"),
                Err(error) => {
                    tracing::warn!(%error, path = %path.display(), "failed to remove an incomplete CNI result")
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_results_of_any_network_are_removed_but_not_those_of_other_sandboxes() {
        let dir = tempfile::tempdir().unwrap();
        let files = [
            ("cilium-a1-eth0", "", false),
            ("k8s-pod-network-a1-net1", "{\"kind\":", false),
            ("cni-loopback-a1-lo", "{}", true),
            ("cilium-a12-eth0", "", true),
        ];
        for (name, text, _) in files {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        remove(dir.path(), "a1");
        for (name, _, stays) in files {
            assert_eq!(dir.path().join(name).exists(), stays, "{name}");
        }
    }
}
