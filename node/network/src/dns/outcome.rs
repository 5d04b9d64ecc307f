//! The result of looking up one name, whether in the cluster's Services or in a directive of `coredns-custom`.

use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, Record};

use super::forward::Forwarder;

/// The code and the sections of a response.
#[derive(Debug, Default)]
pub(super) struct Answer {
    pub(super) code: ResponseCode,
    pub(super) answers: Vec<Record>,
    pub(super) authorities: Vec<Record>,
    pub(super) additionals: Vec<Record>,
}

/// The result of looking up a name.
#[derive(Debug)]
pub(super) enum Outcome {
    Answer(Answer),
    /// The name is an alias (CNAME) of another name, which is looked up next.
    Alias {
        target: Name,
        ttl: u32,
    },
    /// The DNS query must be forwarded to these upstream resolvers. `None` means those in the host's `resolv.conf`.
    Forward(Option<Arc<Forwarder>>),
}

impl Outcome {
    pub(super) fn empty(code: ResponseCode) -> Outcome {
        Outcome::negative(code, None)
    }

    /// Returns a negative answer (no such name, or no such record), which clients may cache for as long as the SOA record specifies.
    pub(super) fn negative(code: ResponseCode, soa: Option<Record>) -> Outcome {
        Outcome::Answer(Answer { code, authorities: soa.into_iter().collect(), ..Answer::default() })
    }

    pub(super) fn records(answers: Vec<Record>) -> Outcome {
        Outcome::Answer(Answer { answers, ..Answer::default() })
    }
}
