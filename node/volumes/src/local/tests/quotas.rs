//! Tests of a local volume on a disk with project quotas enabled. They are skipped on the many kernels that lack project quotas.

use super::*;

/// A disk on which the administrator has switched project quotas on.
struct DiskWithQuotas {
    point: PathBuf,
    directory: tempfile::TempDir,
}

impl DiskWithQuotas {
    fn new() -> std::result::Result<DiskWithQuotas, String> {
        let directory = tempfile::tempdir().expect("a directory");
        let [image, point] = ["image", "disk"].map(|name| directory.path().join(name));
        let file = File::create(&image).expect("a file");
        file.set_len(256 * MIB).expect("a size");
        std::fs::create_dir(&point).expect("made");
        let paths = [&image, &point].map(|path| path.to_str().expect("text"));
        let quotas = ["-O", "quota,project", "-E", "quotatype=prjquota"];
        let run = |program: &str, arguments: &[&str]| {
            let ended = crate::exec::run(program, arguments);
            ended.map_err(|status| status.message().to_string())
        };
        run("mkfs.ext4", &[&["-q", "-F"][..], &quotas, &paths[..1]].concat())?;
        run("mount", &["-o", "loop,prjquota", paths[0], paths[1]])?;
        let disk = DiskWithQuotas { point, directory };
        let found = Quotas::of(&disk.point).map(drop);
        found.ok_or_else(|| "chattr or setquota is not installed".to_string())?;
        Ok(disk)
    }
}

impl Drop for DiskWithQuotas {
    fn drop(&mut self) {
        let _ = mounts::unmount(&self.point);
    }
}

/// Writes `mib` MiB as an unprivileged user, since an administrator's process may exceed a quota.
fn write_as_user(path: &Path, mib: u64) -> bool {
    use std::os::unix::process::CommandExt;
    let directory = path.parent().expect("a directory");
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    std::fs::set_permissions(directory, open).expect("open to all");
    let to = format!("of={}", path.display());
    let mut copy = std::process::Command::new("dd");
    let copy = copy.args(["if=/dev/zero", &to, "bs=1M", &format!("count={mib}")]);
    copy.uid(65534).status().expect("dd runs").success()
}

#[tokio::test]
async fn project_quota_limits_a_directory_volume_to_its_size() {
    if let Some(why) = missing() {
        return testbed_core::skip::because(why);
    }
    let disk = match DiskWithQuotas::new() {
        Ok(disk) => disk,
        Err(why) => return testbed_core::skip::because(why),
    };
    let fixture = Fixture::on(&disk.point);
    for path in [&disk.directory.path().to_path_buf(), &fixture.root()] {
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(path, open).expect("open to all");
    }
    let volume = volume("v", mounted());
    fixture.volumes.create(request("v", 16)).await.expect("made");
    let promised = fixture.volumes.current.disk().expect("read").free;
    let target = fixture.give(&volume, "a").await;
    assert!(write_as_user(&target.path.join("one"), 8));
    assert!(!write_as_user(&target.path.join("two"), 32), "16 MiB are all");
    let left = fixture.volumes.current.disk().expect("read").free;
    assert!(promised.abs_diff(left) < 2 * MIB, "the space was promised before");
    let grown = fixture.volumes.expand("v", 64 * MIB).await.expect("grown");
    assert!(grown.ready && write_as_user(&target.path.join("two"), 32));
    fixture.volumes.delete("v").await.expect_err("still in use");
    fixture.take(&volume, &target).await;
    deleted::keep(&fixture.volumes, "v").await.expect("kept");
    let kept = fixture.volumes.current.kept.all();
    assert_eq!(kept[0].bytes / MIB, 40, "only what it holds takes space");
    let restarted = open(&fixture.root());
    restarted.create(request("next", 16)).await.expect("made");
    restarted.restore("v").await.expect("restored");
    let projects = fixture.volumes.current.folders.all();
    let projects: Vec<_> = projects.iter().map(|(_, one)| one.project).collect();
    assert!(projects[0].is_some() && projects[0] != projects[1]);
    for handle in ["v", "next"] {
        fixture.volumes.delete(handle).await.expect("deleted");
    }
    fixture.is_clean();
}
