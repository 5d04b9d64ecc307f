//! Tests of volumes on real loop devices, on a small disk of their own: filling them up, expanding them, and cleaning up leftovers.

use std::fs::File;
use std::io::{Read, Write};
use std::process::Stdio;
use std::time::{Duration, Instant};

use node_io::find_program;

use super::*;
use crate::driver::{AccessMode, AccessType, Context, Driver, Target, VolumeUse};

mod deleted;
mod quotas;

const MIB: u64 = 1 << 20;

/// Returns the reason why the tests of local volumes cannot run on this machine, if there is one.
fn missing() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("it must run as root".into());
    }
    let needed = ["losetup", "mkfs.ext4", "resize2fs", "unshare"];
    let absent = needed.iter().find(|name| find_program(name).is_none());
    let absent = absent.map(testbed_core::skip::missing_tool);
    absent.or_else(|| (!Path::new("/dev/loop-control").exists()).then(|| "no loop devices".into()))
}

/// A test fixture: a node's local volumes in a temporary directory, which also holds the paths at which pods mount them.
struct Fixture {
    directory: tempfile::TempDir,
    volumes: LocalVolumes,
}

impl Fixture {
    fn new() -> Option<Fixture> {
        if let Some(why) = missing() {
            testbed_core::skip::because(why);
            return None;
        }
        Some(Fixture::on(std::env::temp_dir().as_path()))
    }

    fn on(disk: &Path) -> Fixture {
        let directory = tempfile::tempdir_in(disk).expect("a directory");
        let volumes = open(directory.path());
        Fixture { directory, volumes }
    }

    fn root(&self) -> PathBuf {
        self.directory.path().canonicalize().expect("a path")
    }

    fn location(&self, name: &str) -> PathBuf {
        let location = self.root().join(name);
        std::fs::create_dir_all(&location).expect("made");
        location
    }

    fn image(&self, handle: &str) -> PathBuf {
        let folder = self.volumes.current.folders.path(handle);
        folder.expect("a handle").join(IMAGE)
    }

    fn target(&self, pod: &str, handle: &str) -> Target {
        Target {
            staging: Some(self.location(&format!("staging-{handle}"))),
            path: self.location("pods").join(format!("{pod}-{handle}")),
            read_only: false,
        }
    }

    /// Makes a volume available to a pod, as an agent does.
    async fn give(&self, volume: &VolumeUse, pod: &str) -> Target {
        let target = self.target(pod, &volume.handle);
        let staging = target.staging.clone().expect("staged");
        self.volumes.stage(volume, &staging).await.expect("staged");
        self.volumes.publish(volume, &target).await.expect("given");
        target
    }

    /// Unpublishes and unstages a volume as an agent does. Meanwhile another process holds a copy of the mounts in its own mount namespace,
    /// as a process started by `ip netns exec` would.
    async fn take(&self, volume: &VolumeUse, target: &Target) {
        let mut other = std::process::Command::new("unshare")
            .args(["--mount", "sh", "-c", "echo; exec cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("started");
        let said = other.stdout.as_mut().expect("piped").read_exact(&mut [0]);
        said.expect("it has its copy");
        let staging = target.staging.clone().expect("staged");
        let (volumes, handle) = (&self.volumes, &volume.handle);
        volumes.unpublish(handle, &target.path).await.expect("taken");
        volumes.unstage(handle, &staging).await.expect("unstaged");
        // Only this ends the mount in the copy.
        std::fs::remove_dir(&staging).expect("removed");
        self.is_freed(handle).await;
        other.wait().expect("it ends with its input");
    }

    /// Waits until a volume's loop device is freed. The kernel may free it a moment late, if another `losetup` has it open or a copy of its
    /// mount is just ending.
    async fn is_freed(&self, handle: &str) {
        let limit = Instant::now() + Duration::from_secs(10);
        while let Some(device) = loop_device::of(&self.image(handle)) {
            assert!(Instant::now() < limit, "{} is not freed", device.display());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Asserts that no mount, loop device or volume folder is left in the fixture's directory.
    fn is_clean(&self) {
        let root = self.root();
        assert_eq!(mounts::below(&root).expect("mountinfo"), []);
        assert_eq!(loop_device::below(&root), Vec::new());
        let left = std::fs::read_dir(root.join(DIRECTORY)).expect("read");
        assert_eq!(left.count(), 0, "volumes are left");
    }
}

impl Drop for Fixture {
    /// Cleans up, so that even a failed test leaves no loop device behind.
    fn drop(&mut self) {
        let root = self.root();
        let _ = mounts::unmount_below(&root);
        for (device, file) in loop_device::below(&root) {
            let _ = loop_device::detach(&device, &file);
        }
    }
}

fn open(data_dir: &Path) -> LocalVolumes {
    let eviction = "nodefs.available<1Mi".parse().expect("valid");
    let keep = Reserved { eviction, system: 0 };
    LocalVolumes::open_roots("n", data_dir, None, &keep).expect("opened")
}

fn request(handle: &str, mib: u64) -> VolumeRequest {
    VolumeRequest {
        handle: handle.into(),
        bytes: mib * MIB,
        fs_type: "ext4".into(),
        block: false,
        claim: "default/data".into(),
    }
}

fn volume(handle: &str, access_type: AccessType) -> VolumeUse {
    VolumeUse {
        handle: handle.into(),
        access_type,
        mode: AccessMode::ReadWriteOnce,
        context: Context::new(),
        publish_context: Context::new(),
        secrets: Context::new(),
    }
}

fn mounted() -> AccessType {
    AccessType::Mount { fs_type: "ext4".into(), flags: Vec::new(), group: None }
}

/// Writes `mib` MiB to a file, stopping at the first error.
fn write(path: &Path, mib: u64) -> std::io::Result<()> {
    let mut file = File::create(path)?;
    let block = vec![7; MIB as usize];
    (0..mib).try_for_each(|_| file.write_all(&block))?;
    file.sync_all()
}

#[tokio::test]
async fn filling_one_local_volume_does_not_affect_other_volumes() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let (one, two) = (volume("one", mounted()), volume("two", mounted()));
    for volume in [&one, &two] {
        let made = fixture.volumes.create(request(&volume.handle, 32)).await;
        assert_eq!(made.expect("made").bytes, 32 * MIB);
    }
    let (first, second) = (fixture.give(&one, "a").await, fixture.give(&two, "b").await);
    let empty = std::fs::read_dir(&first.path).expect("read").count();
    assert_eq!(empty, 0, "databases want an empty directory");
    let full = write(&first.path.join("file"), 64).expect_err("larger than its claim");
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    write(&second.path.join("file"), 16).expect("the neighbour has its own capacity");
    let usage = fixture.volumes.usage("one", &first).await.expect("success");
    let bytes = usage.bytes.expect("bytes");
    // The kernel keeps a few blocks for its own books.
    assert!(bytes.available < MIB as i64, "{bytes:?}");
    assert_eq!(usage.condition_message, Some(String::new()));
    fixture.volumes.delete("one").await.expect_err("still in use");
    for (volume, target) in [(&one, &first), (&two, &second)] {
        fixture.take(volume, target).await;
        fixture.volumes.delete(&volume.handle).await.expect("deleted");
        fixture.volumes.delete(&volume.handle).await.expect("again");
    }
    fixture.is_clean();
}

#[tokio::test]
async fn volume_expands_while_in_use_or_when_the_next_pod_mounts_it() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    for (name, mib) in [("ext4", 32), ("xfs", 320)] {
        if find_program(&format!("mkfs.{name}")).is_none() {
            testbed_core::skip::because(testbed_core::skip::missing_tool(format!("mkfs.{name}")));
            continue;
        }
        let volume = volume(name, mounted());
        let asked = VolumeRequest { fs_type: name.into(), ..request(name, mib) };
        fixture.volumes.create(asked).await.expect("made");
        let target = fixture.give(&volume, "a").await;
        std::fs::write(target.path.join("kept"), name).expect("written");
        let grown = fixture.volumes.current.expand(name, 2 * mib * MIB).expect("grown");
        assert_eq!(grown.bytes, 2 * mib * MIB);
        let total = |target: &Target| {
            let usage = crate::usage::fs_usage(&target.path).expect("success");
            usage.bytes.expect("bytes").total as u64 / MIB
        };
        assert!(name == "ext4" || grown.ready, "xfs grows everywhere");
        assert_eq!(total(&target) > mib * 3 / 2, grown.ready);
        fixture.take(&volume, &target).await;
        let target = fixture.give(&volume, "b").await;
        assert!(total(&target) > mib * 3 / 2, "{name}");
        assert_eq!(std::fs::read(target.path.join("kept")).expect("read"), name.as_bytes());
        fixture.take(&volume, &target).await;
        fixture.volumes.delete(name).await.expect("deleted");
    }
    fixture.is_clean();
}

/// Checks that a restarted agent recovers the volumes that are in use, and the operations that its predecessor did not finish.
#[tokio::test]
async fn restarted_agent_recovers_volumes_in_use_and_unfinished_operations() {
    let Some(mut fixture) = Fixture::new() else {
        return;
    };
    let (used, idle) = (volume("used", mounted()), volume("idle", mounted()));
    for volume in [&used, &idle] {
        let made = fixture.volumes.create(request(&volume.handle, 32)).await;
        made.expect("made");
    }
    let target = fixture.give(&used, "a").await;
    let image = fixture.image("idle");
    // Its predecessor went down between these two.
    loop_device::attach(&image).expect("attached");
    fixture.volumes = open(fixture.directory.path());
    fixture.is_freed("idle").await;
    std::fs::write(target.path.join("file"), "x").expect("the pod notices nothing");
    let again = fixture.give(&used, "a").await;
    assert_eq!(again, target);
    let all = mounts::below(&fixture.root()).expect("read");
    assert_eq!(all.len(), 2, "nothing is mounted twice: {all:?}");
    fixture.take(&used, &target).await;
    for volume in [&used, &idle] {
        fixture.volumes.delete(&volume.handle).await.expect("deleted");
    }
    fixture.is_clean();
}

#[tokio::test]
async fn raw_block_volume_is_published_as_a_device_and_cannot_be_mounted() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let block = volume("raw", AccessType::Block);
    let asked = VolumeRequest { block: true, ..request("raw", 16) };
    let made = fixture.volumes.create(asked).await.expect("made");
    assert_eq!(made.fs_type, None);
    let staging = fixture.location("staging-raw");
    let refused = fixture.volumes.stage(&volume("raw", mounted()), &staging).await;
    let refused = refused.expect_err("it has no file system");
    assert_eq!(refused.message(), "volume raw is a raw device: its volumeMode must be Block");
    let target = fixture.give(&block, "a").await;
    let device = File::options().write(true).open(&target.path).expect("opened");
    let mut device = std::io::BufWriter::new(device);
    device.write_all(&vec![9; MIB as usize]).expect("written");
    device.into_inner().expect("flushed").sync_all().expect("synced");
    let refused = fixture.volumes.delete("raw").await;
    refused.expect_err("a pod has it, though it is not open now");
    fixture.volumes.expand("raw", 32 * MIB).await.expect("grown");
    fixture.take(&block, &target).await;
    let image = std::fs::read(fixture.image("raw")).expect("read");
    assert_eq!((image[0], image.len() as u64), (9, 32 * MIB));
    fixture.volumes.delete("raw").await.expect("deleted");
    fixture.is_clean();
}

/// Checks that a lost image file is not recreated, since a pod would mistake an empty replacement for its volume.
#[tokio::test]
async fn missing_image_file_of_a_volume_is_not_recreated_by_staging_or_expanding() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let asked = VolumeRequest { block: true, ..request("raw", 16) };
    fixture.volumes.create(asked).await.expect("made");
    let image = fixture.image("raw");
    std::fs::remove_file(&image).expect("removed");
    let (block, staging) = (volume("raw", AccessType::Block), fixture.location("staging-raw"));
    let staged = fixture.volumes.stage(&block, &staging).await;
    staged.expect_err("its data are gone");
    let grown = fixture.volumes.expand("raw", 32 * MIB).await;
    grown.expect_err("its data are gone");
    assert!(!image.exists());
    fixture.volumes.delete("raw").await.expect("deleted");
    fixture.is_clean();
}

#[tokio::test]
async fn volume_that_does_not_fit_on_the_node_is_rejected_and_leaves_no_files() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let refused = fixture.volumes.create(request("much", 1 << 40)).await;
    let refused = refused.expect_err("an exbibyte");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().starts_with("not enough free storage on this node: 1073741824Gi"));
    fixture.is_clean();
    fixture.volumes.create(request("v", 32)).await.expect("made");
    let refused = fixture.volumes.expand("v", MIB << 40).await;
    assert_eq!(refused.expect_err("much").code(), Code::ResourceExhausted);
    let same = fixture.volumes.create(request("v", 32)).await.expect("there");
    assert_eq!(same.bytes, 32 * MIB);
    fixture.volumes.delete("v").await.expect("deleted");
    fixture.is_clean();
}

#[tokio::test]
async fn blocks_that_a_sparse_image_lacks_are_not_given_to_another_volume() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let raw = |handle: &str| VolumeRequest { block: true, ..request(handle, 1) };
    fixture.volumes.create(raw("a")).await.expect("created");
    let all = fixture.volumes.current.disk().expect("read").all;
    let image = File::options().write(true).open(fixture.image("a")).expect("opened");
    image.set_len(all).expect("extended");
    let error = fixture.volumes.create(raw("b")).await.expect_err("the disk is promised");
    assert_eq!(error.code(), Code::ResourceExhausted);
    fixture.volumes.expand("a", 2 * MIB).await.expect("its own blocks do not count twice");
}

#[tokio::test]
async fn disk_has_no_capacity_and_is_reported_while_it_is_read_only() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let disk = deleted::small_disk(&fixture);
    let volumes = open(&disk);
    for (options, is_usable) in [("remount,ro", false), ("remount,rw", true)] {
        crate::exec::run("mount", &["-o", options, disk.to_str().expect("text")]).expect("remounted");
        let (report, _, problems) = volumes.report().await;
        assert_eq!((report.capacity > 0, problems.is_empty()), (is_usable, is_usable), "{problems:?}");
    }
}

#[tokio::test]
async fn disk_that_the_kernel_has_made_read_only_after_an_error_is_reported() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let disk = deleted::small_disk(&fixture);
    let script = r#"cd "$0" && truncate -s 16M image && mkfs.ext4 -q image && mkdir ext4 && mount -o loop,errors=remount-ro image ext4"#;
    crate::exec::run("sh", &["-c", script, disk.to_str().expect("text")]).expect("mounted");
    let volumes = open(&disk.join("ext4"));
    assert_eq!(volumes.report().await.2, [""; 0]);
    let device = mounts::at(&disk.join("ext4")).expect("mountinfo").expect("a mount").source;
    let trigger = format!("/sys/fs/ext4/{}/trigger_fs_error", device.trim_start_matches("/dev/"));
    std::fs::write(trigger, "test").expect("triggered");
    assert_eq!(volumes.report().await.2.len(), 1);
}
