//! Notifications of the memory cgroup, which wake the eviction manager before its next periodic check.
//!
//! cgroup v1 signals an eventfd when the usage crosses a threshold, and when the kernel reclaims. cgroup v2 has no thresholds: it changes
//! `memory.events` when a limit is reached, which is when the kernel starts to drop the cache.
//!
//! Upstream: `pkg/kubelet/eviction/threshold_notifier_linux.go`.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::unix::AsyncFd;

/// The number of equal parts into which the node's memory is divided for notifications on cgroup v1. A memory usage threshold is registered
/// at each boundary between two parts. The thresholds are never changed afterwards, because the kernel waits for all CPUs whenever one is
/// set.
const MARKS: u64 = 16;

/// A file descriptor that becomes readable when the memory cgroup sends a notification.
pub(super) struct Notifier(AsyncFd<OwnedFd>);

impl Notifier {
    /// Creates a notifier for cgroup v1, on the root cgroup, which accounts for all cgroups below it.
    pub(super) async fn v1(root: &Path, capacity: u64) -> io::Result<Notifier> {
        let root = root.to_owned();
        let register = move || -> io::Result<OwnedFd> {
            let events = eventfd()?;
            let marks = (1..MARKS).map(|mark| (capacity / MARKS * mark).to_string());
            let marks = marks.map(|bytes| ("memory.usage_in_bytes", bytes));
            for (file, argument) in marks.chain([("memory.pressure_level", "low".into())]) {
                let file = File::open(root.join(file))?;
                let line = format!("{} {} {argument}", events.as_raw_fd(), file.as_raw_fd());
                std::fs::write(root.join("cgroup.event_control"), line)?;
            }
            Ok(events)
        };
        let events = tokio::task::spawn_blocking(register).await??;
        Ok(Notifier(node_io::async_fd(events)?))
    }

    /// Creates a notifier for cgroup v2. It watches the file `memory.events` of the cgroup `root`. If that fails, it watches the file of
    /// the cgroup `pods`, because the host's real root cgroup has no such file.
    pub(super) fn v2(root: &Path, pods: &Path) -> io::Result<Notifier> {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let watch = |group: &Path| inotify::add_watch(&events, group.join("memory.events"), WatchFlags::MODIFY);
        watch(root).or_else(|_| watch(pods))?;
        Ok(Notifier(node_io::async_fd(events)?))
    }

    /// Waits for a notification from the memory cgroup. Returns at once if one has arrived since the last call.
    pub(super) async fn notified(&self) {
        let Ok(mut ready) = self.0.readable().await else {
            return std::future::pending().await;
        };
        while rustix::io::read(self.0.get_ref(), &mut [0; 256]).is_ok_and(|read| read > 0) {}
        ready.clear_ready();
    }
}

#[allow(unsafe_code)]
fn eventfd() -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    match unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor is new, and nothing else owns it.
        fd => Ok(unsafe { OwnedFd::from_raw_fd(fd) }),
    }
}
