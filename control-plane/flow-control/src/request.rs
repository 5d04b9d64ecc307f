//! The attributes of a request that flow control uses to classify and queue it.

use std::hash::{BuildHasher, Hash};
use std::sync::{Arc, LazyLock};

use foldhash::quality::RandomState;

/// The attributes of a request that flow control classifies by: its user and what it asks for.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestDigest<'a> {
    pub user: &'a str,
    pub groups: &'a [String],
    pub verb: &'a str,
    pub path: &'a str,
    pub is_resource: bool,
    pub is_mutating: bool,
    /// The caller is in this process, such as the scheduler or a controller.
    pub is_loopback: bool,
    pub api_group: &'a str,
    pub api_version: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

/// Hashes `value` with this process's random seed, so that nobody can choose a name whose hash collides with that of another name.
pub fn hash(value: impl Hash) -> u64 {
    static SEED: LazyLock<RandomState> = LazyLock::new(RandomState::default);
    SEED.hash_one(value)
}

/// A flow of API Priority and Fairness: the requests that match the same FlowSchema and have the same distinguisher, such as their user or
/// namespace.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flow {
    pub hash: u64,
    /// Whether the flow's requests come from within this process. Their number is already bounded by the callers' number of workers, so no
    /// queue length limit or wait timeout applies to them.
    pub is_loopback: bool,
}

/// The data that a priority level keeps about one request, such as its flow, its FlowSchema and its number of seats.
#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    pub flow: Flow,
    pub schema: Arc<str>,
    pub seats: usize,
    pub is_mutating: bool,
    pub is_watch: bool,
    pub details: Details,
}

const DETAILS: usize = 10;

/// The details of a request that the flow control debug table `dump_requests` shows, packed into one allocation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Details {
    text: String,
    lengths: [usize; DETAILS],
}

impl Details {
    pub fn new(distinguisher: &str, request: &RequestDigest<'_>) -> Self {
        let fields = [
            distinguisher,
            request.api_group,
            request.user,
            request.verb,
            request.path,
            request.namespace,
            request.name,
            request.api_version,
            request.resource,
            request.subresource,
        ];
        Self { text: fields.concat(), lengths: fields.map(str::len) }
    }

    /// Returns the request's flow distinguisher, and the additional columns that the debug dump shows with `includeRequestDetails`.
    pub fn columns(&self) -> (String, [String; DETAILS - 2]) {
        let mut rest = self.text.as_str();
        let [distinguisher, group, mut columns @ ..] = self.lengths.map(|length| {
            let field;
            (field, rest) = rest.split_at(length);
            field.escape_debug().to_string()
        });
        if !group.is_empty() {
            let [.., version, _, _] = &mut columns;
            *version = format!("{group}/{version}");
        }
        (distinguisher, columns)
    }
}
