//! The rules of self-fencing for both sides: a node that reaches no master stops its pods, and the masters replace them only afterwards
//! (ADR 0165). This crate does no I/O, so that `tests/model` can check the rules of both sides together.

mod pinned;
mod promise;
mod times;
mod watchdog;

pub use pinned::is_pinned_to;
pub use promise::{ANNOTATION, has_promise, is_fencing, is_lost, may_promise};
pub use times::{READ_MARGIN, WATCHDOG_TIMEOUT, kill_after, replace_at, stop_after};
pub use watchdog::{Facts, Feeding};
