//! Finds the keys and data that a purge would leave behind symbolic links. A purge follows no link in the data directory, because the
//! target may also hold other programs' files.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

/// The folders in which the operator links files of their own.
const OPERATORS: [&str; 2] = ["server/manifests", "server/static"];
/// The places of a node's keys and data. The rest of its folder is not searched, since pods and containerd make links there.
const OF_NODE: [&str; 6] =
    ["agent", "agent/pki", "agent/node-key", "agent/kubelet", "agent/containerd", "agent/containerd/root"];

/// Fails if keys or data of the folders `parts` are behind a link. Call it before anything is deleted: once the link is gone, nothing
/// shows where they are.
pub fn check(data_dir: &Path, parts: &[&str]) -> Result<()> {
    let left = left_behind(&data_dir.canonicalize()?, parts);
    ensure!(
        left.is_empty(),
        "no data was deleted, because a purge follows no link, and would leave the keys and data in:\n  {}\nDelete these yourself, \
         remove the links, and run this command again",
        left.join("\n  ")
    );
    Ok(())
}

fn left_behind(data_dir: &Path, parts: &[&str]) -> Vec<String> {
    let is_purged = |target: &Path| parts.iter().any(|part| target.starts_with(data_dir.join(part)));
    let describe = |link: PathBuf| {
        let Ok(target) = link.canonicalize() else {
            let target = link.read_link().ok()?;
            return Some(format!(
                "{}, whose disk may not be mounted (linked from {})",
                target.display(),
                link.display()
            ));
        };
        let has_data =
            target.is_file() || target.is_dir() && !target.read_dir().is_ok_and(|mut all| all.next().is_none());
        (has_data && !is_purged(&target)).then(|| format!("{} (linked from {})", target.display(), link.display()))
    };
    parts.iter().flat_map(|part| links(data_dir, part)).filter_map(describe).collect()
}

/// Returns the sorted links at which the folder `part` may keep keys or data.
fn links(data_dir: &Path, part: &str) -> Vec<PathBuf> {
    if part == "agent" {
        return OF_NODE.iter().map(|place| data_dir.join(place)).filter(|path| path.is_symlink()).collect();
    }
    let (mut open, mut links) = (vec![data_dir.join(part)], Vec::new());
    while let Some(path) = open.pop() {
        if OPERATORS.iter().any(|folder| path == data_dir.join(folder)) {
            continue;
        }
        if path.is_symlink() {
            links.push(path);
        } else {
            open.extend(path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()));
        }
    }
    links.sort();
    links
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn purge_fails_for_each_link_that_may_lead_to_keys_or_data() {
        for (link, target, is_left) in [
            ("server", "disk", true),
            ("server/store", "disk", true),
            ("server/store/log", "disk", true),
            ("server/tls/ca.key", "disk/file", true),
            ("server/snapshots", "unmounted/snapshots", true),
            ("witness", "disk", true),
            ("agent", "disk", true),
            ("agent/containerd/root", "disk", true),
            ("server/store", "empty", false),
            ("server/audit.log", "/dev/null", false),
            ("server/manifests/shop", "disk", false),
            ("agent/images/shop.tar", "disk/file", false),
            ("agent/storage", "disk", false),
            ("agent/kubelet", "data/agent", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let root = root.path().canonicalize().unwrap();
            let (data_dir, target) = (root.join("data"), root.join(target));
            let link = data_dir.join(link);
            file_util::atomic_file::write_private(&root.join("disk/file"), "").unwrap();
            std::fs::create_dir(root.join("empty")).unwrap();
            std::fs::create_dir_all(link.parent().unwrap()).unwrap();
            symlink(&target, &link).unwrap();
            let said = check(&data_dir, &["agent", "server", "witness"]).err().map(|error| error.to_string());
            assert_eq!(said.is_some(), is_left, "{link:?}: {said:?}");
            assert!(said.is_none_or(|said| [link, target].iter().all(|path| said.contains(path.to_str().unwrap()))));
        }
    }
}
