//! Decides when this master runs the scheduler and the controllers.
//!
//! A Raft leader can keep its term through a time in which nobody can write. Its controllers must start again afterwards, as upstream's do
//! after losing their Lease. Otherwise they would mark all nodes, which could send no heartbeat, and their pods as not ready.

use std::time::Duration;

use bytes::Bytes;
use raft_store::{Leadership, Store};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::CrashLoopBackoff;
use crate::embedded_store::fence_of_term;

/// How long writes may fail before the controllers must start again. It is upstream's `--leader-elect-renew-deadline`.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const PERIOD: Duration = Duration::from_secs(1);

/// Converts the store's Raft leadership to the control plane's. Its value is the write fence of the current term while this member leads
/// and `backoff` has elapsed, and `None` otherwise.
pub fn watch_leadership(store: Store, backoff: CrashLoopBackoff) -> control_plane::Leadership {
    let (sender, leadership) = watch::channel(None);
    tokio::spawn(async move {
        let mut source = store.leadership();
        let stopped = async move { while source.changed().await.is_ok() {} };
        tokio::select! {
            () = backoff.elapsed() => {}
            () = stopped => return,
        }
        follow(store.leadership(), move || Disk::of(&store), sender).await;
    });
    leadership
}

/// Whether the state of the disks lets the store accept writes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Disk {
    Working,
    OutOfSpace,
    /// This member's disk has hung for this long. The member keeps leading if no other can take over.
    Hung(Duration),
}

impl Disk {
    fn of(store: &Store) -> Disk {
        if let Some(time) = store.disk_status().hung {
            Disk::Hung(time)
        } else if store.is_out_of_space() {
            Disk::OutOfSpace
        } else {
            Disk::Working
        }
    }
}

async fn follow(
    mut source: watch::Receiver<Leadership>,
    disk: impl Fn() -> Disk,
    sender: watch::Sender<Option<Bytes>>,
) {
    let mut blocked_since: Option<Instant> = None;
    loop {
        let now = *source.borrow_and_update();
        let disk = disk();
        let hung_since = if let Disk::Hung(time) = disk { Instant::now().checked_sub(time) } else { None };
        let can_commit = now.leader.is_some() && hung_since.is_none();
        let is_blocked = now.is_leader && (!can_commit || disk == Disk::OutOfSpace);
        let is_overdue = blocked_since.is_some_and(|since| since.elapsed() >= RENEW_DEADLINE);
        blocked_since = is_blocked.then(|| blocked_since.or(hung_since).unwrap_or_else(Instant::now));
        // Without space they keep running, because their deletions free some.
        let fence = (now.is_leader && (can_commit || !is_overdue)).then(|| fence_of_term(now.term));
        let must_restart = is_overdue && !is_blocked;
        if must_restart || *sender.borrow() != fence {
            sender.send_replace(fence);
        }
        if let Ok(Err(_)) = timeout(PERIOD, source.changed()).await {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK_HUNG_AFTER: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn controllers_start_again_after_a_long_time_without_writes() {
        let (raft, source) = watch::channel(Leadership::default());
        let (disks, disk) = watch::channel(Disk::Working);
        let (sender, mut fence) = watch::channel(None);
        tokio::spawn(follow(source, move || *disk.borrow(), sender));
        // The known leader, the state of the disks, and for how many seconds; then whether the controllers are told, and run.
        for step @ (leader, disk, seconds, expected) in [
            (Some(1), Disk::Working, 2, (true, true)),
            (None, Disk::Working, 5, (false, true)),
            (Some(1), Disk::Working, 20, (false, true)),
            (None, Disk::Working, 12, (true, false)),
            (Some(1), Disk::Working, 2, (true, true)),
            (Some(1), Disk::OutOfSpace, 12, (false, true)),
            (Some(1), Disk::Working, 2, (true, true)),
            (Some(1), Disk::Working, 20, (false, true)),
            (Some(1), Disk::Hung(DISK_HUNG_AFTER), 3, (false, true)),
            (Some(1), Disk::Hung(DISK_HUNG_AFTER), 4, (true, false)),
            (Some(1), Disk::Working, 2, (true, true)),
        ] {
            disks.send_replace(disk);
            raft.send_replace(Leadership { term: 1, leader, is_leader: true });
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            let seen = (fence.has_changed().unwrap(), fence.borrow_and_update().is_some());
            assert_eq!(seen, expected, "{step:?}");
        }
    }
}
