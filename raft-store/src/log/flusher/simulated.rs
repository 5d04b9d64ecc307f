//! Runs the log flusher in a simulation, as a task instead of a thread. A simulated power loss leaves its last write incomplete.

use std::os::unix::fs::FileExt;

use rand::Rng;

use super::{Flusher, Queue, Shared};
use crate::disk::FOR_LOG;
use crate::log::appender::Appender;
use crate::log::record::finish_header;
use crate::threads;

impl Shared {
    pub(super) fn stop_simulated(&self) {
        if let Some(mut flusher) = self.writer.lock().take() {
            if crate::fault::power_is_lost() {
                flusher.tear(self, &mut self.queue.lock())
            } else {
                flusher.flush_queued(self)
            }
        }
        self.simulated_wake.notify_one();
    }
}

pub(super) async fn run(shared: &Shared) {
    loop {
        shared.simulated_wake.notified().await;
        shared.set_syncing(true);
        threads::wait_for_disk().await;
        if let Some(disk) = shared.disk.get() {
            // As the creation of a segment waits, which would block the simulation's only thread.
            let _ = disk.retry(FOR_LOG, || std::future::ready(threads::simulated_write())).await;
        }
        shared.set_syncing(false);
        match &mut *shared.writer.lock() {
            Some(flusher) => flusher.flush_queued(shared),
            None => return,
        }
    }
}

impl Flusher {
    /// Simulates a power loss in the middle of writing the queued records: a random subset of their sectors reaches the disk.
    fn tear(&mut self, shared: &Shared, queue: &mut Queue) {
        self.compress(shared, queue);
        let Some(Appender { segment, end: offset, .. }) = &self.active else {
            return;
        };
        let mut at = 0;
        for queued in &queue.records {
            let record = &mut queue.bytes[at..at + queued.len];
            at += finish_header(record, segment.number, *offset);
        }
        if offset + at as u64 > segment.capacity {
            return;
        }
        let mut random = rand::rng();
        let mut from = 0;
        while from < at {
            let sector = 512 - (offset + from as u64) as usize % 512;
            let to = at.min(from + sector);
            if random.random() {
                let written = segment.file.write_all_at(&queue.bytes[from..to], offset + from as u64);
                written.expect("a simulated disk takes it");
            }
            from = to;
        }
    }
}
