//! emptyDir volumes: directories that are backed by the node's disk, by memory or by huge pages.
//!
//! Upstream: `pkg/volume/emptydir`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use component_helpers::Quantity;
use corev1_helpers::quantity;
use features::Gate;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};
use node_core::requirements::pod_resources;
use node_core::spec;

use super::{Failure, OperationError, Ready, blocking, ownership, path_set_up, tmpfs};
use crate::request::{self, Request};

pub(super) const PLUGIN: &str = "empty-dir";
const HUGE_PAGES: &str = "HugePages";

/// The storage medium of an emptyDir.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Medium {
    Disk,
    /// The emptyDir is backed by memory, as a tmpfs. The value is its size limit in bytes.
    Memory(Option<i64>),
    /// The emptyDir is backed by huge pages. The value is the page size in bytes.
    HugePages(i64),
}

/// Which of a pod's volumes in memory are resized. Those that shrink go before the memory limits change, and the others after.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resize {
    Shrinking,
    All,
}

/// Chooses an emptyDir's medium and size, based on the volume's spec, its pod's limits, and the memory that the node makes available to all
/// pods. It does no I/O.
fn medium(pod: &Pod, source: &EmptyDirVolumeSource, node_memory_bytes: i64) -> Result<Medium, OperationError> {
    match source.medium.as_deref().unwrap_or_default() {
        "" => Ok(Medium::Disk),
        "Memory" => {
            let own = source.size_limit.as_ref().map_or(0, quantity::value);
            Ok(Medium::Memory(tmpfs_size(pod, own, node_memory_bytes)))
        }
        medium if medium.starts_with(HUGE_PAGES) => page_size(pod, medium).map(Medium::HugePages),
        other => Err(OperationError::UnknownMedium(other.into())),
    }
}

/// Returns the size of a memory-backed emptyDir: the smallest of the volume's own limit, the pod's memory limit and the node's memory. A
/// limit of 0 counts as unset.
pub(super) fn tmpfs_size(pod: &Pod, own_bytes: i64, node_memory_bytes: i64) -> Option<i64> {
    let limits = [own_bytes, pod_resources(pod).memory_limit, node_memory_bytes];
    limits.into_iter().filter(|bytes| *bytes > 0).min()
}

/// Returns the huge page size in bytes: the one that the medium names, or else the one that the pod requests, if it requests only one size.
fn page_size(pod: &Pod, medium: &str) -> Result<i64, OperationError> {
    let whole = pod.spec.as_ref().and_then(|s| s.resources.as_ref());
    let containers = spec::all_containers(pod).filter_map(|c| c.resources.as_ref());
    let requests = whole.into_iter().chain(containers).flat_map(|r| r.requests.iter().flatten());
    let size = |text: &str| Quantity::parse(text).ok().map(Quantity::value);
    let mut sizes: Vec<i64> = requests.filter_map(|(name, _)| size(name.strip_prefix("hugepages-")?)).collect();
    sizes.sort_unstable();
    sizes.dedup();
    if let Some(own) = medium.strip_prefix("HugePages-") {
        sizes.retain(|bytes| Some(*bytes) == size(own));
    }
    match sizes.as_slice() {
        [one] => Ok(*one),
        [] => Err(OperationError::NoHugePages(medium.into())),
        _ => Err(OperationError::AmbiguousPageSize(medium.into())),
    }
}

/// Sets up an emptyDir volume. It creates the directory and, for the media `Memory` and `HugePages`, mounts a file system on it.
pub(super) async fn set_up(request: Request<'_>) -> Result<Ready, Failure> {
    let source = request.volume.empty_dir.clone().unwrap_or_default();
    let medium = medium(request.pod, &source, request.node.memory_bytes)?;
    let group = spec::security_context(request.pod).and_then(|c| c.fs_group);
    let mode = source.mode.filter(|_| request.volumes.features.enabled(Gate::EmptyDirVolumeMode));
    let mode = mode.map(|mode| mode.cast_unsigned() & 0o1777);
    let directory = request.directory();
    let work = move || make(&directory, &medium, mode, group).map(|()| directory);
    let path = path_set_up::run(request.pod, request.volume, work).await?;
    Ok(Ready { path, ..Ready::default() })
}

pub(super) async fn resize(
    pod_dir: &Path,
    pod: &Pod,
    node_memory_bytes: i64,
    which: Resize,
) -> Result<(), OperationError> {
    for (name, source) in spec::memory_volumes(pod) {
        let Medium::Memory(Some(bytes)) = medium(pod, source, node_memory_bytes)? else {
            continue;
        };
        let (path, volume) = (request::directory(pod_dir, PLUGIN, name), name.to_owned());
        let failed = move |source| OperationError::Resize { volume, bytes, source: Box::new(source) };
        blocking(move || tmpfs::resize(&path, bytes, which == Resize::All).map_err(failed)).await?;
    }
    Ok(())
}

/// Creates the emptyDir if it does not exist yet. A memory-backed volume is mounted again after a reboot.
fn make(path: &Path, medium: &Medium, mode: Option<u32>, group: Option<i64>) -> Result<(), OperationError> {
    if !path.exists() {
        // Under a name that no volume can have until its mode is set: later, the mode is the pod's own business.
        let draft = path.with_extension("part");
        std::fs::create_dir_all(&draft)?;
        std::fs::set_permissions(&draft, std::fs::Permissions::from_mode(mode.unwrap_or(0o777)))?;
        ownership::apply_fs_group(&draft, group, false)?;
        std::fs::rename(&draft, path)?;
    }
    let is_new = match medium {
        Medium::Disk => false,
        Medium::Memory(limit) => tmpfs::mount(path, *limit, mode)?,
        Medium::HugePages(size) => tmpfs::mount_huge_pages(path, *size, mode)?,
    };
    if is_new { ownership::apply_fs_group(path, group, false).map_err(Into::into) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn empty_dir_medium_and_size_follow_the_volume_and_the_pod_limits() {
        let check = |volume: Value, resources: Value, expect: Result<Medium, &str>| {
            let containers = json!([{"name": "c", "resources": resources}]);
            let pod: Pod = serde_json::from_value(json!({"spec": {"containers": containers}})).expect("a pod");
            let source = serde_json::from_value(volume.clone()).expect("a source");
            let found = medium(&pod, &source, 1000).map_err(|error| error.to_string());
            assert_eq!(found, expect.map_err(str::to_string), "{volume}");
        };
        let memory = json!({"medium": "Memory"});
        check(json!({}), json!({}), Ok(Medium::Disk));
        check(memory.clone(), json!({}), Ok(Medium::Memory(Some(1000))));
        let limited = json!({"limits": {"memory": "64"}});
        check(memory, limited.clone(), Ok(Medium::Memory(Some(64))));
        let own = |bytes: &str| json!({"medium": "Memory", "sizeLimit": bytes});
        check(own("32"), limited.clone(), Ok(Medium::Memory(Some(32))));
        check(own("128"), limited, Ok(Medium::Memory(Some(64))));
        let one = json!({"requests": {"hugepages-2Mi": "4Mi"}});
        let two = json!({"requests": {"hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi"}});
        let pages = |medium: &str| json!({ "medium": medium });
        check(pages("HugePages"), one.clone(), Ok(Medium::HugePages(2 << 20)));
        check(pages("HugePages-1Gi"), two.clone(), Ok(Medium::HugePages(1 << 30)));
        check(
            pages("HugePages"),
            two,
            Err("medium: HugePages can't be used if container requests multiple huge page sizes"),
        );
        check(
            pages("HugePages-1Gi"),
            one,
            Err("medium HugePages-1Gi: hugePages storage requested, but there is no resource request for huge pages"),
        );
    }

    fn mode_of(path: &Path) -> u32 {
        path.metadata().expect("a directory").permissions().mode() & 0o7777
    }

    #[test]
    fn empty_dir_gets_its_mode_only_when_it_is_created() {
        let pod_dir = tempfile::tempdir().expect("a directory");
        for (name, mode, expected) in [("a", None, 0o777), ("b", Some(0o1750), 0o1750), ("a", Some(0o700), 0o777)] {
            let path = pod_dir.path().join(name);
            make(&path, &Medium::Disk, mode, None).expect("made");
            assert_eq!(mode_of(&path), expected);
        }
    }

    #[tokio::test]
    async fn empty_dir_in_memory_has_its_mode_and_is_resized_but_not_below_its_files() {
        if !nix::unistd::geteuid().is_root() {
            testbed_core::skip::because("it must run as root");
            return;
        }
        let pod_dir = tempfile::tempdir().expect("a directory");
        let path = request::directory(pod_dir.path(), PLUGIN, "v");
        make(&path, &Medium::Memory(Some(2 << 20)), Some(0o750), None).expect("made");
        std::fs::write(path.join("file"), vec![1; 1 << 20]).expect("written");
        let mut found = vec![format!("{:o}", mode_of(&path))];
        for (size, which) in
            [("4Mi", Resize::Shrinking), ("4Mi", Resize::All), ("3Mi", Resize::Shrinking), ("64Ki", Resize::Shrinking)]
        {
            let volume = |name| json!({"name": name, "emptyDir": {"medium": "Memory", "sizeLimit": size}});
            let pod = json!({"spec": {"volumes": [volume("unused"), volume("v")]}});
            let resized = resize(pod_dir.path(), &serde_json::from_value(pod).expect("a pod"), 1 << 30, which).await;
            let about = rustix::fs::statvfs(&path).expect("a file system");
            found.push(format!("{} {}", (about.f_blocks * about.f_frsize) >> 20, resized.is_ok()));
        }
        node_core::mounts::unmount_below(pod_dir.path()).expect("unmounted");
        assert_eq!(found, ["750", "2 true", "4 true", "3 true", "3 false"]);
    }
}
