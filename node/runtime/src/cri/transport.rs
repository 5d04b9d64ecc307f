//! The gRPC transport of the CRI client. It maps connection failures to the status codes that the kubelet's Go client reports, which users
//! know from the kubelet's Events.

use node_core::metrics::Timed;
use tonic::transport::{Channel, Error};
use tonic::{Code, Status, TimeoutExpired};
use tower::util::MapErr;

pub(super) type Transport = Timed<MapErr<Channel, fn(Error) -> Status>>;

pub(super) fn wrap(channel: Channel) -> Transport {
    Timed::runtime(MapErr::new(channel, to_status as fn(Error) -> Status))
}

pub(crate) fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Returns the `Unavailable` error for a connection that broke during a call. The server may still be working on the call.
pub(crate) fn connection_broken(cause: &Status) -> Status {
    Status::unavailable(format!("error reading from server: {}", cause.message()))
}

fn to_status(error: Error) -> Status {
    let status = Status::from_error(error.into());
    match status.code() {
        // Without its source, which a status displays as debug text.
        Code::Unavailable => Status::unavailable(status.message()),
        _ if status.message() == TimeoutExpired(()).to_string() => deadline_exceeded(),
        _ => connection_broken(&status),
    }
}
