//! flow-control: API Priority and Fairness.
//!
//! The first FlowSchema that matches a request names its priority level and its flow. Each level has a share of the server's
//! seats, and lends those that it does not need. A request that finds no free seat waits in one of its flow's queues, which are
//! served fairly, or gets 429. A request that waits for another process releases its seats meanwhile ([`release_while`]).
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol`.

pub mod bootstrap;
mod borrowing;
mod budget;
mod controller;
mod debug;
mod level;
mod metrics;
mod queue_set;
mod release;
mod request;
mod schema;
mod shuffle_sharding;
mod stats;
mod streams;

pub use borrowing::BORROWING_PERIOD;
pub use budget::{Budget, Reservation};
pub use controller::{Classification, FlowControl, InflightLimits};
pub use level::WorkerSeats;
pub use release::{Seats, holds_seats, release_while};
pub use request::{RequestDigest, hash};
pub use streams::StreamSeat;

fn too_many_requests(retry_after_seconds: u16) -> api_machinery::Status {
    let message = "Too many requests, please try again later.";
    api_machinery::Status::too_many_requests(message, retry_after_seconds.into())
}
