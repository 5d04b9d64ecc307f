//! Runs the probe in a thread of its own, while a test injects and heals faults.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use anyhow::{Result, anyhow};

use super::{INTERVAL, Probe, Sample, violations};

/// A probe that takes samples until it is ended or dropped. It prints a sample if the probe or status has changed its colour.
pub struct Prober {
    state: Arc<Mutex<State>>,
    /// Dropping it stops the thread.
    running: Sender<()>,
    thread: JoinHandle<Probe>,
}

#[derive(Default)]
struct State {
    samples: Vec<Sample>,
    /// If all is healed, the index of the first sample that has begun since.
    healed_from: Option<usize>,
    /// The number of samples that have begun.
    begun: usize,
    load_balancer: Option<String>,
}

impl Prober {
    pub fn start(mut probe: Probe) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let (running, stopped) = channel();
        let thread = std::thread::spawn(move || {
            loop {
                lock(&shared).begun += 1;
                probe.load_balancer.clone_from(&lock(&shared).load_balancer);
                let sample = probe.sample();
                lock(&shared).add(sample);
                if stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Disconnected) {
                    return probe;
                }
            }
        });
        Self { state, running, thread }
    }

    /// Says whether all faults are healed from now on. At first they are not.
    pub fn set_healed(&self, is_healed: bool) {
        let mut state = lock(&self.state);
        state.healed_from = is_healed.then_some(state.begun);
    }

    /// Sets the URL of a load balancer that the probe requests too, from outside the cluster.
    pub fn set_load_balancer(&self, url: Option<String>) {
        lock(&self.state).load_balancer = url;
    }

    /// Returns whether the cluster's present state obeys the rule, or `None` while only further samples can tell.
    pub fn verdict(&self) -> Option<bool> {
        let state = lock(&self.state);
        let samples = state.samples.get(state.healed_from.unwrap_or(0)..)?;
        if samples.last()?.may_last() {
            return Some(true);
        }
        let present = samples.rsplit(Sample::may_last).next()?;
        (!violations(present).is_empty()).then_some(false)
    }

    /// Deletes the probe's objects, and returns all samples.
    pub fn end(self) -> Result<Vec<Sample>> {
        drop(self.running);
        let probe = self.thread.join().map_err(|_| anyhow!("the probe has panicked"))?;
        // The samples matter most if the cluster is broken.
        if let Err(error) = probe.remove() {
            eprintln!("removing the probe: {error:#}");
        }
        Ok(std::mem::take(&mut lock(&self.state).samples))
    }
}

impl State {
    fn add(&mut self, sample: Sample) {
        let colours = |sample: &Sample| (sample.failure.is_some(), sample.problems.is_some());
        if self.samples.last().map(colours) != Some(colours(&sample)) {
            println!("        at {} s {:.400}", sample.at.as_secs(), sample.to_string());
        }
        let is_healed = self.healed_from.is_some_and(|first| first <= self.samples.len());
        self.samples.push(Sample { is_healed, ..sample });
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
