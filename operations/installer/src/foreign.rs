//! Tells Xebec's folders in a data directory from those of another program. A `--data-dir` such as `/srv` may already have a folder named
//! `server` or `agent`, which a purge must not delete.

use std::path::Path;

use masters::data_dir::DATA_DIR;

/// Paths in `server`, `agent` or `witness` that show that Xebec has used the folder.
const SIGNS_OF_USE: [&str; 13] = [
    "store/store.json",
    "tls/sa.key",
    "staging/new",
    "staging/plan.json",
    "admin.kubeconfig",
    "follows-node-addresses",
    "last-start.json",
    "joined.json",
    "rejoin.json",
    "peer-ca.crt",
    "node-key",
    "kubelet/pods",
    "containerd/config.toml",
];
/// The entries that an operator, an installation or a failed first start can leave in a folder that has no sign of use.
const PREPARED: [&str; 16] = [
    "containerd",
    "etc",
    "images",
    "kubelet",
    "lost+found",
    "manifests",
    "network-address",
    "network-interface",
    "pki",
    "pod-manifests",
    "snapshots",
    "static",
    "storage",
    "store",
    "tls",
    "token",
];

/// Returns whether the folder `part` of `data_dir` has unknown entries, and no sign that Xebec has used it.
pub fn is_foreign(data_dir: &Path, part: &str) -> bool {
    let folder = data_dir.join(part);
    if data_dir == Path::new(DATA_DIR) || SIGNS_OF_USE.iter().any(|sign| folder.join(sign).exists()) {
        return false;
    }
    let mut entries = folder.read_dir().into_iter().flatten().flatten();
    folder.is_file() || entries.any(|entry| !PREPARED.iter().any(|name| entry.file_name() == *name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_is_foreign_if_it_has_unknown_entries_and_xebec_has_not_used_it() {
        for (files, expected) in [
            ("www/index.html", false),
            ("server", true),
            ("server/manifests/shop.yaml", false),
            ("server/static/index.html server/main.py", true),
            ("server/store/store.json server/audit.yaml", false),
        ] {
            let data_dir = tempfile::tempdir().unwrap();
            for file in files.split(' ') {
                file_util::atomic_file::write_private(&data_dir.path().join(file), "").unwrap();
            }
            assert_eq!(is_foreign(data_dir.path(), "server"), expected, "{files}");
        }
    }
}
