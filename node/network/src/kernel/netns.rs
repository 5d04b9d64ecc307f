//! Prepares the directory in which the runtime names pods' network namespaces, as `ip netns` does.
//!
//! The first `ip netns add` on a machine mounts `/run/netns` over itself. Where `/run` is not shared, the namespaces of running pods are
//! then mounted twice, one hidden below the other. The runtime unmounts one, cannot remove the file ("Device or resource busy"), and the
//! pod never terminates. If that mount is made before the first pod starts, `ip netns` has nothing left to do.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::error::NetworkError;

/// The directory in which `ip netns` and container runtimes keep named network namespaces.
pub const DIRECTORY: &str = "/run/netns";
/// The name of a temporary mount point beside `/run/netns`. The mount on `/run/netns` is moved there while the mounts that it hides are
/// removed.
const ASIDE: &str = ".xebec-netns";

/// Prepares `/run/netns`, the machine's directory of named network namespaces. It also unmounts the namespace mounts that an earlier `ip
/// netns add` has hidden by mounting the directory over itself, so that their files can be removed.
pub fn prepare() -> Result<(), NetworkError> {
    prepare_at(Path::new(DIRECTORY))
}

fn prepare_at(directory: &Path) -> Result<(), NetworkError> {
    std::fs::create_dir_all(directory).map_err(failed("cannot create", directory))?;
    let aside = directory.with_file_name(ASIDE);
    if top(&mounts()?, &aside).is_some() {
        // An agent was killed while it stood there.
        relocate(&aside, directory)?;
    }
    if top(&mounts()?, directory).is_none() {
        let all = MsFlags::MS_BIND | MsFlags::MS_REC;
        call(directory, || mount(Some(directory), directory, NONE, all, NONE))?;
    }
    let shared = MsFlags::MS_SHARED | MsFlags::MS_REC;
    call(directory, || mount(NONE, directory, NONE, shared, NONE))?;
    let hidden = hidden(&mounts()?, directory);
    if !hidden.is_empty() {
        std::fs::create_dir_all(&aside).map_err(failed("cannot create", &aside))?;
        relocate(directory, &aside)?;
        let cleared = hidden.iter().try_for_each(|name| call(name, || umount2(name, MntFlags::MNT_DETACH)));
        relocate(&aside, directory)?;
        cleared?;
    }
    let _ = std::fs::remove_dir(&aside);
    Ok(())
}

const NONE: Option<&str> = None;

fn failed(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> NetworkError {
    move |source| NetworkError::File { action, path: path.into(), source }
}

fn call(path: &Path, system: impl FnOnce() -> nix::Result<()>) -> Result<(), NetworkError> {
    system().map_err(|errno| failed("cannot mount or unmount", path)(errno.into()))
}

fn relocate(from: &Path, to: &Path) -> Result<(), NetworkError> {
    call(from, || mount(Some(from), to, NONE, MsFlags::MS_MOVE, NONE))
}

/// An entry of the kernel's mount table.
struct Mount {
    id: String,
    parent: String,
    point: PathBuf,
    shared: bool,
}

fn mounts() -> Result<Vec<Mount>, NetworkError> {
    // Of this thread: it may be in another namespace than the process.
    let path = Path::new("/proc/thread-self/mountinfo");
    let table = std::fs::read_to_string(path);
    Ok(parse(&table.map_err(failed("cannot read", path))?))
}

fn parse(table: &str) -> Vec<Mount> {
    let one = |line: &str| {
        let fields: Vec<&str> = line.split(' ').collect();
        let mut options = fields.iter().skip(6).take_while(|f| **f != "-");
        Some(Mount {
            id: fields.first()?.to_string(),
            parent: fields.get(1)?.to_string(),
            point: fields.get(4)?.into(),
            shared: options.any(|o| o.starts_with("shared:")),
        })
    };
    table.lines().filter_map(one).collect()
}

/// Returns the visible mount whose mount point is `path`, if any. The mount table alone does not say which mounts are covered by others.
fn top<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    let directory = File::open(path).ok()?;
    let about = format!("/proc/thread-self/fdinfo/{}", directory.as_raw_fd());
    let about = std::fs::read_to_string(about).ok()?;
    let id = about.lines().find_map(|l| l.strip_prefix("mnt_id:"))?;
    let seen = mounts.iter().find(|m| m.id == id.trim());
    seen.filter(|m| m.point == path)
}

/// Returns the mounted network namespace files in `directory` that are hidden by a mount on the directory itself. Returns none if the
/// parent mount is shared, because the hidden mounts are then mounted and unmounted together with the visible ones.
fn hidden(mounts: &[Mount], directory: &Path) -> Vec<PathBuf> {
    let Some(top) = top(mounts, directory) else {
        return Vec::new();
    };
    let below = mounts.iter().find(|m| m.id == top.parent);
    if below.is_none_or(|m| m.shared) {
        return Vec::new();
    }
    let names = mounts.iter().filter(|m| m.parent == top.parent);
    names.filter(|m| m.point.parent() == Some(directory)).map(|m| m.point.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::testbed::missing;

    /// Creates a named network namespace as a runtime does for a pod: a file with a namespace mounted on it.
    fn name(name: &str) -> PathBuf {
        let path = Path::new(DIRECTORY).join(name);
        std::fs::write(&path, "").expect("a file");
        let own = Path::new("/proc/thread-self/ns/net");
        mount(Some(own), &path, NONE, MsFlags::MS_BIND, NONE).expect("mounted");
        path
    }

    /// Removes a named network namespace, as a runtime does when the pod ends.
    fn release(path: &Path) -> std::io::Result<()> {
        umount2(path, MntFlags::MNT_DETACH)?;
        std::fs::remove_file(path)
    }

    fn ip(arguments: &str) {
        let status = Command::new("ip").args(arguments.split(' ')).status();
        assert!(status.expect("ip runs").success(), "ip {arguments}");
    }

    /// Runs `test` in a new mount namespace with an empty `/run` that no other process sees. `propagation` is the mount propagation type of
    /// that `/run`.
    fn with_run(propagation: MsFlags, test: fn()) {
        if let Some(why) = missing(&["ip"]) {
            testbed_core::skip::because(why);
            return;
        }
        let alone = std::thread::spawn(move || {
            let own = nix::sched::CloneFlags::CLONE_NEWNS;
            nix::sched::unshare(own).expect("a mount namespace");
            let private = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
            mount(NONE, "/", NONE, private, NONE).expect("private");
            mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), NONE).expect("/run");
            mount(NONE, "/run", NONE, propagation, NONE).expect("propagation");
            test();
        });
        alone.join().expect("the test passes");
    }

    fn prepared_first() {
        prepare().expect("prepared");
        let pod = name("cni-1");
        ip("netns add other");
        prepare().expect("again");
        release(&pod).expect("the pod ends");
        ip("netns exec other true");
        ip("netns delete other");
        assert_eq!(std::fs::read_dir(DIRECTORY).expect("read").count(), 0);
    }

    fn after_the_harm() {
        std::fs::create_dir(DIRECTORY).expect("a directory");
        let (one, two) = (name("cni-1"), name("cni-2"));
        ip("netns add other");
        let busy = hidden(&mounts().expect("mounts"), Path::new(DIRECTORY)).len() == 2;
        if busy {
            release(&one).expect_err("a name that is mounted below cannot be removed");
        }
        prepare().expect("prepared");
        if busy {
            std::fs::remove_file(&one).expect("free");
        }
        release(&two).expect("the pod ends");
        ip("netns exec other true");
    }

    fn with_running_pods() {
        std::fs::create_dir(DIRECTORY).expect("a directory");
        let pod = name("cni-1");
        prepare().expect("prepared");
        ip("netns add other");
        ip("netns exec cni-1 true");
        release(&pod).expect("the pod ends");
    }

    #[test]
    fn pod_network_namespaces_can_be_removed_whether_or_not_ip_netns_ran_before() {
        for propagation in [MsFlags::MS_PRIVATE, MsFlags::MS_SHARED] {
            for test in [prepared_first, after_the_harm, with_running_pods] {
                with_run(propagation, test);
            }
        }
    }
}
