//! Shows the progress of an import on standard error: one updating line on a terminal, and otherwise one line for every 20 percent.

use std::io::{IsTerminal, Write, stderr};

pub struct Progress {
    done: usize,
    total: usize,
    is_terminal: bool,
}

impl Progress {
    pub fn new(total: usize) -> Self {
        Self { done: 0, total, is_terminal: stderr().is_terminal() }
    }

    pub fn step(&mut self) {
        self.done += 1;
        let (steps, end) = if self.is_terminal { (100, '\r') } else { (5, '\n') };
        if self.done == self.total || self.done.is_multiple_of(self.total.div_ceil(steps).max(1000)) {
            let _ = write!(stderr(), "Read {} of {} keys{end}", self.done, self.total);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal {
            let _ = writeln!(stderr());
        }
    }
}
