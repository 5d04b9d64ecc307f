//! A request that waits for another process releases its seats meanwhile.
//!
//! A webhook that hangs holds every write that it is asked about for as long as its timeout. Those writes would soon have all
//! seats, and with them stop writes that the webhook has nothing to do with.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Seat;

tokio::task_local! {
    static SEATS: HeldSeats;
}

/// The seats of the request that a task works for, in the order in which they were taken.
#[derive(Clone, Default)]
pub struct HeldSeats(Arc<Mutex<Vec<Seat>>>);

impl HeldSeats {
    /// Those of the running task; empty if it holds none.
    pub fn current() -> Self {
        SEATS.try_with(Clone::clone).unwrap_or_default()
    }

    /// Holds one more while `work` runs, which may release it.
    pub async fn with<T>(self, seat: Seat, work: impl Future<Output = T>) -> T {
        self.0.lock().push(seat);
        let outcome = SEATS.scope(self.clone(), work).await;
        self.0.lock().pop();
        outcome
    }
}

/// Releases this request's seats while it waits for another process, and returns once it has acquired them again.
pub async fn release_while<T>(wait: impl Future<Output = T>) -> T {
    let HeldSeats(seats) = HeldSeats::current();
    let released: Vec<_> = seats
        .lock()
        .iter_mut()
        .enumerate()
        .filter_map(|(number, seat)| {
            let outside = seat.outside.clone()?.try_acquire_owned().ok()?;
            let level = seat.permit.take()?.semaphore().clone();
            Some((number, level, outside))
        })
        .collect();
    let outcome = wait.await;
    for (number, level, _outside) in released {
        // The semaphores are never closed.
        let permit = level.acquire_owned().await.ok();
        seats.lock()[number].permit = permit;
    }
    outcome
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::PriorityLevel;

    #[tokio::test]
    async fn others_run_while_one_waits_outside() {
        let level = PriorityLevel::new(1, 1);
        let seat = level.enter().await.expect("the only seat");
        let work = async {
            assert!(level.enter().now_or_never().is_none(), "it is taken");
            let is_free = release_while(async { level.enter().now_or_never().is_some() });
            assert!(is_free.await, "it is released");
            assert!(level.enter().now_or_never().is_none(), "it is taken again");
        };
        HeldSeats::default().with(seat, work).await;
        assert!(level.enter().now_or_never().is_some(), "it was given back");
    }

    #[tokio::test]
    async fn a_task_without_seats_releases_nothing() {
        assert_eq!(release_while(async { 1 }).await, 1);
    }
}
