//! The calls that the API server's request pipeline makes to flow control (API Priority and Fairness).
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/filters/priority-and-fairness.go`.

use std::sync::Arc;
use std::time::Instant;

use api_machinery::Status;
use auth::{RequestInfo, UserInfo};
use flow_control::{Classification, RequestDigest, Seats, StreamSeat};
use futures::future::Either;

use crate::endpoints::Context;
use crate::handlers::{Core, subresources, work_estimator};

/// A request that flow control has classified and that needs seats.
pub(super) struct Classified {
    pub schema: Arc<Classification>,
    is_loopback: bool,
}

impl Core {
    /// Classifies a request for flow control. Returns `None` if the request needs no seats of its own. That is the case for `exec`, logs
    /// and similar streams, and for an in-process call that is made while handling another request, which already holds seats.
    pub(super) fn classify(&self, user: &UserInfo, info: &RequestInfo, is_loopback: bool) -> Option<Classified> {
        if subresources::has_own_form(info) || flow_control::holds_seats() {
            return None;
        }
        let schema = self.flow.classify(&digest(user, info));
        Some(Classified { schema, is_loopback })
    }

    pub(super) async fn wait_for_seats(
        &self,
        cx: &Context,
        classified: Option<&Classified>,
        body_bytes: usize,
    ) -> Result<Option<Seats>, Status> {
        let Some(classified) = classified else {
            return Ok(None);
        };
        let request = RequestDigest { is_loopback: classified.is_loopback, ..digest(&cx.user, &cx.info) };
        let seats = work_estimator::seats(self, &request, &cx.query, body_bytes);
        let entered = self.flow.enter(&classified.schema, &request, seats, cx.deadline);
        let began = Instant::now();
        let outcome = entered.await;
        cx.recorder.add_wait(began.elapsed());
        outcome.map(Some)
    }

    pub(super) fn count_stream(&self, cx: &Context, is_watch: bool) -> Result<StreamSeat, Status> {
        let mut seat = self.flow.stream(&cx.user.name, is_watch)?;
        // The watch cache finds watches of one object or node by an index.
        if is_watch && cx.info.name.is_empty() && !cx.query.field_selector.contains("spec.nodeName=") {
            seat.track(&digest(&cx.user, &cx.info));
        }
        Ok(seat)
    }
}

pub(super) fn holding<F: Future>(seats: Option<Seats>, work: F) -> impl Future<Output = F::Output> {
    match seats {
        Some(seats) => Either::Left(seats.hold(work)),
        None => Either::Right(work),
    }
}

fn digest<'a>(user: &'a UserInfo, info: &'a RequestInfo) -> RequestDigest<'a> {
    RequestDigest {
        user: &user.name,
        groups: &user.groups,
        verb: info.verb,
        path: &info.path,
        is_resource: info.is_resource,
        is_mutating: !info.is_read_only(),
        is_loopback: false,
        api_group: &info.group,
        api_version: &info.version,
        resource: &info.resource,
        subresource: &info.subresource,
        namespace: &info.namespace,
        name: &info.name,
    }
}
