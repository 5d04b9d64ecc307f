//! Tests that deleted volumes are restored only for their own claim, and are removed when their space is needed.

use std::os::unix::fs::{FileExt, MetadataExt};

use jiff::Timestamp;
use node_core::thresholds::Resource;

use super::super::retention::Expiry;
use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Deletes the volume `handle` but keeps its data, and returns the time until which the data is kept. `handle` is also used as the name and
/// UID of the volume's claim.
pub(super) async fn keep(volumes: &LocalVolumes, handle: &str) -> Result<Option<Timestamp>> {
    let request = KeepRequest { claim: format!("shop/{handle}"), claim_uid: handle.into(), duration: HOUR };
    volumes.keep(handle, request).await
}

fn kept(volumes: &LocalVolumes) -> Vec<String> {
    let all = volumes.current.kept.all().into_iter();
    all.map(|volume| volume.handle).collect()
}

fn raw(handle: &str, mib: u64) -> VolumeRequest {
    VolumeRequest { block: true, ..request(handle, mib) }
}

/// Creates a file system of 64 MiB for a test, and returns its path.
pub(super) fn small_disk(fixture: &Fixture) -> PathBuf {
    let disk = fixture.location("disk");
    let path = disk.to_str().unwrap();
    crate::exec::run("mount", &["-t", "tmpfs", "-o", "size=64M", "disk", path]).unwrap();
    disk
}

fn image_of(volumes: &LocalVolumes, handle: &str) -> PathBuf {
    volumes.current.folders.path(handle).unwrap().join(IMAGE)
}

/// Creates a raw volume of `mib` MiB, writes `written` MiB into its middle, and deletes it. Returns its content.
async fn keep_written(volumes: &LocalVolumes, handle: &str, mib: u64, written: u64) -> Vec<u8> {
    volumes.create(raw(handle, mib)).await.unwrap();
    let image = image_of(volumes, handle);
    let file = File::options().write(true).open(&image).unwrap();
    let offset = ((mib - written) * MIB / 2) as usize;
    let mut content = vec![0; (mib * MIB) as usize];
    let data = &mut content[offset..][..(written * MIB) as usize];
    data.fill(7);
    file.write_all_at(data, offset as u64).unwrap();
    drop(file);
    keep(volumes, handle).await.unwrap();
    content
}

#[tokio::test]
async fn new_volume_for_a_recreated_claim_does_not_remove_the_kept_data_of_the_deleted_claim() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let volumes = open(&small_disk(&fixture));
    let successor = |mib| VolumeRequest { claim: "shop/db".into(), ..raw("successor", mib) };
    let content = keep_written(&volumes, "db", 40, 10).await;
    assert_eq!(volumes.current.kept.all()[0].bytes, 10 * MIB);
    let waits = volumes.create(successor(55)).await.unwrap_err();
    assert_eq!(waits.code(), Code::Unavailable, "{waits}");
    volumes.create(successor(40)).await.unwrap();
    assert_eq!(kept(&volumes), ["db"]);

    // The data comes back even while its reservation cannot, and the reservation follows when there is space.
    let reserved = || image_of(&volumes, "db").metadata().unwrap().blocks() * 512;
    volumes.restore("db").await.unwrap();
    assert_eq!(reserved(), 10 * MIB);
    volumes.delete("successor").await.unwrap();
    volumes.restore("db").await.unwrap();
    assert_eq!(reserved(), 40 * MIB);
    assert!(std::fs::read(image_of(&volumes, "db")).unwrap() == content);
}

#[tokio::test]
async fn deleted_volume_kept_for_restoring_releases_the_disk_blocks_that_hold_no_files() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let (volumes, db) = (&fixture.volumes, volume("db", mounted()));
    volumes.create(request("db", 64)).await.unwrap();
    let target = fixture.give(&db, "first").await;
    write(&target.path.join("deleted"), 40).unwrap();
    write(&target.path.join("rows"), 2).unwrap();
    std::fs::remove_file(target.path.join("deleted")).unwrap();
    fixture.take(&db, &target).await;
    keep(volumes, "db").await.unwrap();
    let bytes = volumes.current.kept.all()[0].bytes;
    assert!(bytes < 16 * MIB, "it holds {bytes} bytes");

    volumes.restore("db").await.unwrap();
    let target = fixture.give(&db, "second").await;
    assert!(std::fs::read(target.path.join("rows")).unwrap() == vec![7; 2 * MIB as usize]);
    fixture.take(&db, &target).await;
}

#[tokio::test]
async fn deleted_volume_is_restored_only_for_its_own_claim() {
    let Some(mut fixture) = Fixture::new() else {
        return;
    };
    let volume = volume("v", mounted());
    fixture.volumes.create(request("v", 16)).await.unwrap();
    fixture.volumes.expand("v", 32 * MIB).await.unwrap();
    let target = fixture.give(&volume, "a").await;
    std::fs::write(target.path.join("file"), "rows").unwrap();
    keep(&fixture.volumes, "v").await.expect_err("still in use");
    fixture.take(&volume, &target).await;
    let until = keep(&fixture.volumes, "v").await.unwrap().expect("kept");

    fixture.volumes = open(&fixture.root());
    let volumes = &fixture.volumes;
    assert_eq!(keep(volumes, "v").await.unwrap(), Some(until));
    let staged = volumes.stage(&volume, &fixture.location("other")).await;
    assert_eq!(staged.unwrap_err().code(), Code::NotFound);
    for uid in ["another", ""] {
        let rejected = volumes.restore(uid).await.unwrap_err();
        assert_eq!(rejected.code(), Code::NotFound);
    }
    volumes.create(raw("v", 1)).await.unwrap();
    volumes.restore("v").await.expect_err("its name is taken");
    volumes.delete("v").await.unwrap();
    for _ in 0..2 {
        let (handle, made) = volumes.restore("v").await.unwrap();
        assert_eq!((handle.as_str(), made.bytes), ("v", 32 * MIB));
    }
    let target = fixture.give(&volume, "b").await;
    assert_eq!(std::fs::read(target.path.join("file")).unwrap(), b"rows");
    fixture.take(&volume, &target).await;

    keep(volumes, "v").await.unwrap();
    volumes.purge("").await.expect_err("it names no claim");
    assert!(volumes.purge("sho/*").await.unwrap().is_empty());
    assert_eq!(volumes.purge("shop/*").await.unwrap(), ["shop/v"]);
    volumes.restore("v").await.expect_err("purged");
}

#[tokio::test]
async fn retained_deleted_volumes_are_removed_when_their_space_is_needed() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let disk = small_disk(&fixture);
    let volumes = open(&disk);
    for handle in ["a", "b", "c", "d", "e"] {
        keep_written(&volumes, handle, 10, 10).await;
    }
    // New volumes go to another directory of the same disk.
    let reserve = &volumes.current.keep;
    let volumes = LocalVolumes::open_roots("n", &disk, Some(&disk.join("new")), reserve).unwrap();
    assert_eq!(reserve.capacity(volumes.current.disk().unwrap()), 60 * MIB);
    volumes.create(raw("new", 61)).await.expect_err("too large");
    assert_eq!(kept(&volumes).len(), 5);
    volumes.create(raw("new", 15)).await.unwrap();
    assert_eq!(kept(&volumes), ["b", "c", "d", "e"]);
    volumes.expand("new", 25 * MIB).await.unwrap();
    assert_eq!(kept(&volumes), ["c", "d", "e"]);

    let (wall, monotonic) = (Timestamp::now(), Instant::now());
    let mut expiry = Expiry::new(wall, monotonic);
    volumes.remove_due(expiry).unwrap();
    assert_eq!(kept(&volumes).len(), 3);
    write(&disk.join("logs"), 7).unwrap();
    volumes.remove_due(expiry).unwrap();
    assert_eq!(kept(&volumes), ["d", "e"]);
    assert!(!volumes.reclaim(&fixture.root(), Resource::Disk, 1).await);
    assert!(!volumes.reclaim(&disk, Resource::Inodes, 1).await);
    assert!(volumes.reclaim(&disk, Resource::Disk, 1).await);
    assert_eq!(kept(&volumes), ["e"]);
    expiry.advance(wall + HOUR, monotonic + HOUR);
    volumes.remove_due(expiry).unwrap();
    assert!(kept(&volumes).is_empty());
}
