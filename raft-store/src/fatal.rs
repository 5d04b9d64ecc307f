//! Exits the process when continuing could lose or corrupt data.
//!
//! The exit is deliberately not orderly: nothing more may be written, least of all by destructors.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::disk::WriteError;

/// Exits the process after a failed write. `what` names the failed operation in the error message.
pub fn end_after_write(what: &str, error: &dyn WriteError) -> ! {
    if error.is_disk_full() {
        let advice = "the disk is full: free up space and restart; no acknowledged write is lost";
        exit(what, error, advice)
    }
    end_process(what, error)
}

/// Exits the process after a failure that leaves it unknown what is stored on disk. `what` names the failed operation in the error message.
pub fn end_process(what: &str, error: &dyn Display) -> ! {
    let advice = "the state on disk is unknown to this process: check the disk, then restart";
    exit(what, error, advice)
}

/// Reports what failed and what an operator should do, and exits the process with status 1.
#[allow(clippy::disallowed_methods)]
fn exit(what: &str, error: &dyn Display, advice: &str) -> ! {
    let text = error.to_string();
    tracing::error!(error = text, advice, "{what} failed; ending");
    crate::fault::before_exit(what, &text);
    eprintln!("{what} failed: {text}; ending: {advice}");
    std::process::exit(1)
}

/// Runs `work`, and exits the process if it panics, because other tasks would wait for it forever.
pub fn ends_the_process<T>(what: &str, work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| end_process(what, &"panicked (see the message above)"))
}
