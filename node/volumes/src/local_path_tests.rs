//! Tests of PersistentVolumes of the type `local`, backed by a directory or by a disk. The tests use a loop device as the disk.

use node_io::find_program;

use super::*;
use crate::driver::{AccessMode, Context};

/// A loop device, backed by a temporary file, that serves as a disk for one test.
struct Disk {
    device: PathBuf,
    directory: tempfile::TempDir,
}

impl Disk {
    fn new() -> Option<Disk> {
        let tools = ["losetup", "blkid", "mkfs.ext4"].map(find_program);
        let may = nix::unistd::geteuid().is_root() && Path::new("/dev/loop-control").exists();
        if !may || tools.iter().any(Option::is_none) {
            testbed_core::skip::because("it needs root, loop devices, blkid and mkfs.ext4");
            return None;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let image = directory.path().join("image");
        let file = File::create(&image).expect("a file");
        file.set_len(32 << 20).expect("a size");
        let image = image.to_str().expect("text");
        let device = run("losetup", &["--find", "--show", image]).expect("attached");
        Some(Disk { device: device.into(), directory })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = mounts::unmount_below(self.directory.path());
        let _ = run("losetup", &["--detach", self.device.to_str().expect("text")]);
    }
}

fn volume(path: &Path, access_type: AccessType) -> VolumeUse {
    let path = path.display().to_string();
    VolumeUse {
        handle: path.clone(),
        access_type,
        mode: AccessMode::ReadWriteOnce,
        context: [("path".to_string(), path)].into(),
        publish_context: Context::new(),
        secrets: Context::new(),
    }
}

fn mounted() -> AccessType {
    AccessType::Mount { fs_type: String::new(), flags: vec!["noatime".into()], group: None }
}

/// Returns the staging and publish paths for a pod below `directory`.
fn target(directory: &Path) -> Target {
    let staging = directory.join("staging");
    std::fs::create_dir_all(&staging).expect("made");
    Target { staging: Some(staging), path: directory.join("pod"), read_only: false }
}

#[tokio::test]
async fn disk_of_a_local_persistent_volume_is_formatted_only_at_its_first_mount() {
    let Some(disk) = Disk::new() else { return };
    let volume = volume(&disk.device, mounted());
    let target = target(disk.directory.path());
    let staging = target.staging.clone().expect("staged");
    for lock in 0..2 {
        for _ in 0..2 {
            LocalPath.stage(&volume, &staging).await.expect("staged");
            LocalPath.publish(&volume, &target).await.expect("given");
        }
        let file = target.path.join("file");
        match lock {
            0 => std::fs::write(&file, "kept").expect("written"),
            _ => assert_eq!(std::fs::read(&file).expect("read"), b"kept"),
        }
        LocalPath.unpublish("", &target.path).await.expect("taken");
        LocalPath.unstage("", &staging).await.expect("unstaged");
        assert!(!target.path.exists());
    }
}

#[tokio::test]
async fn empty_disk_of_a_local_persistent_volume_is_not_formatted_for_a_read_only_mount() {
    let Some(disk) = Disk::new() else { return };
    let mut volume = volume(&disk.device, mounted());
    volume.add_flag("ro".into());
    let staging = target(disk.directory.path()).staging.expect("a path");
    let rejected = LocalPath.stage(&volume, &staging).await.expect_err("empty");
    assert!(rejected.message().starts_with("cannot mount unformatted"));
    assert!(is_empty(disk.device.to_str().expect("text")).expect("readable"));
}

/// Checks that a mounted file system grows when its disk is enlarged. The test uses xfs, which needs no additional capability to grow while
/// it is mounted.
#[tokio::test]
async fn file_system_grows_when_its_disk_is_enlarged() {
    let Some(disk) = Disk::new() else { return };
    let enlarge = |bytes: u64| {
        let image = disk.directory.path().join("image");
        let image = File::options().write(true).open(image).expect("opened");
        image.set_len(bytes).expect("a size");
        let device = disk.device.to_str().expect("text");
        run("losetup", &["--set-capacity", device]).expect("success");
    };
    enlarge(320 << 20);
    let access_type = AccessType::Mount { fs_type: "xfs".into(), flags: Vec::new(), group: None };
    let (volume, target) = (volume(&disk.device, access_type), target(disk.directory.path()));
    let staging = target.staging.clone().expect("staged");
    LocalPath.stage(&volume, &staging).await.expect("staged");
    enlarge(640 << 20);
    LocalPath.expand(&volume, &target, 0).await.expect("grown");
    let bytes = fs_usage(&staging).expect("measured").bytes.expect("bytes");
    assert!(bytes.total > 500 << 20, "{bytes:?}");
}

#[tokio::test]
async fn disk_can_be_published_as_a_raw_block_device() {
    let Some(disk) = Disk::new() else { return };
    let target = target(disk.directory.path());
    let volume = volume(&disk.device, AccessType::Block);
    LocalPath.publish(&volume, &target).await.expect("given");
    assert!(is_disk(&target.path).expect("there"));
    LocalPath.unpublish("", &target.path).await.expect("taken");
    assert!(!target.path.exists() && disk.device.exists());
}

#[tokio::test]
async fn local_persistent_volume_is_rejected_if_its_path_is_missing_or_is_no_block_device() {
    let directory = tempfile::tempdir().expect("a directory");
    let target = target(directory.path());
    let check = async |path: &Path, access_type: AccessType, expect: String| {
        let refused = LocalPath.publish(&volume(path, access_type), &target).await;
        assert_eq!(refused.expect_err("refused").message(), expect);
    };
    let absent = directory.path().join("absent");
    let message = format!("path \"{}\" does not exist", absent.display());
    check(&absent, mounted(), message).await;
    let message = format!("{} is not a block device", directory.path().display());
    check(directory.path(), AccessType::Block, message).await;
}

/// Checks that an unreadable disk is not formatted, although `blkid` reports the same for it as for an empty disk.
#[test]
fn unreadable_disk_is_not_formatted() {
    let directory = tempfile::tempdir().expect("a directory");
    read_ends(directory.path()).expect_err("no disk");
    let disk = directory.path().join("disk");
    std::fs::write(&disk, "small").expect("written");
    read_ends(&disk).expect("it can be read");
}
