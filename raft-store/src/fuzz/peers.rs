//! Fuzz targets for what other members may send: frames, messages in the log's encoding, and the rare messages that are JSON.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Target;
use super::disk::batch;
use super::files::Folder;
use crate::codec::{Reader, put_bytes};
use crate::peer::{self, Hello, Rejection};
use crate::raft::messages::{SnapshotResponse, TransferRequest, TransferResponse, VoteRequest, VoteResponse};
use crate::raft::query::{LogSummary, Query, Report};
use crate::raft::{AboutLease, Begun, Change, ClusterInfo, End, Incoming, MemberInfo, Verdict, Vote, log_id};
use crate::store::leader_leases::{decode_time_to_live, encode_time_to_live};
use crate::{Error, HashKvResponse, LeaseTimeToLiveResponse, Member};

pub const TARGETS: &[Target] = &[
    Target::new("frames", || vec![peer::sample_frame()], peer::decode_foreign_frame),
    Target::new("appends", appends, append),
    Target::new("answers to appends", append_responses, append_response),
    Target::new("proposals", proposals, proposal),
    Target::new("times to live", times_to_live, time_to_live),
    Target::new("snapshots in chunks", chunks, incoming).slow(),
    Target::new("greeting", || one(&Hello::stranger()), json::<Hello>),
    Target::new("answer to a greeting", rejections, json::<Result<(), Rejection>>),
    Target::new("vote request", vote_requests, json::<VoteRequest>),
    Target::new("vote response", vote_responses, json::<VoteResponse>),
    Target::new("leader transfer", transfers, json::<TransferRequest>),
    Target::new("answer to a leader transfer", || one::<TransferResponse>(&Ok(())), json::<TransferResponse>),
    Target::new("question about a lease", about_leases, json::<AboutLease>),
    Target::new("change of members", changes, json::<Change>),
    Target::new("introduction", introductions, json::<ClusterInfo>),
    Target::new("list of members", members, json::<Vec<Member>>),
    Target::new("query", || one(&Query::Hash { index: 1, revision: 2 }), json::<Query>),
    Target::new("report", || one(&Report::default()), json::<Report>),
    Target::new("log summary", || one(&LogSummary::default()), json::<LogSummary>),
    Target::new("verdict", verdicts, json::<Verdict>),
    Target::new("hash", || one(&HashKvResponse::default()), json::<HashKvResponse>),
    Target::new("index or offset", || one(&u64::MAX), json::<u64>),
    Target::new("time to live of a lease kept alive", || one(&i64::MIN), json::<i64>),
    Target::new("beginning of a snapshot", || many(&[Begun { offset: 5 }]), json::<Begun>),
    Target::new("end of a snapshot", ends, json::<End>),
    Target::new("answer to a snapshot", snapshot_responses, json::<SnapshotResponse>),
    Target::new("error", errors, json::<Error>),
];

/// Fuzzes the JSON decoder of `T`, and returns whether `data` was accepted.
pub fn json<T: Serialize + DeserializeOwned>(data: &[u8]) -> bool {
    let Ok(value) = serde_json::from_slice::<T>(data) else {
        return false;
    };
    let encoded = serde_json::to_vec(&value).expect("what was JSON is JSON");
    let again: T = serde_json::from_slice(&encoded).expect("it was just encoded");
    assert_eq!(serde_json::to_vec(&again).ok(), Some(encoded));
    true
}

pub fn one<T: Serialize>(value: &T) -> Vec<Vec<u8>> {
    many(std::slice::from_ref(value))
}

fn many<T: Serialize>(values: &[T]) -> Vec<Vec<u8>> {
    let encode = |value: &T| serde_json::to_vec(value).expect("it is JSON");
    values.iter().map(encode).collect()
}

fn append(data: &[u8]) -> bool {
    let Ok(request) = peer::decode_append(Bytes::copy_from_slice(data)) else {
        return false;
    };
    let again = peer::decode_append(peer::encode_append(&request)).expect("it was just encoded");
    assert_eq!(again.entries, request.entries);
    true
}

fn append_response(data: &[u8]) -> bool {
    let Ok(response) = peer::decode_append_response(Bytes::copy_from_slice(data)) else {
        return false;
    };
    let again = peer::decode_append_response(peer::encode_append_response(&response));
    assert_eq!(again, Ok(response));
    true
}

fn proposal(data: &[u8]) -> bool {
    let Ok((term, proposal)) = peer::decode_proposal(Bytes::copy_from_slice(data)) else {
        return false;
    };
    let again = peer::decode_proposal(peer::encode_proposal(term, &proposal));
    assert_eq!(again, Ok((term, proposal)));
    true
}

fn time_to_live(data: &[u8]) -> bool {
    let Ok(response) = decode_time_to_live(Bytes::copy_from_slice(data)) else {
        return false;
    };
    assert_eq!(decode_time_to_live(encode_time_to_live(&response)), Ok(response));
    true
}

/// Fuzzes the code that receives a snapshot from another member. `data` is a sequence of calls. Each has one byte that selects `begin` or
/// `chunk`, followed by the call's body. Returns whether all calls were accepted.
fn incoming(data: &[u8]) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.expect("a runtime that needs nothing");
    let folder = Folder::new();
    let incoming = Incoming::new(folder.path.clone(), 7);
    let mut reader = Reader::new(Bytes::copy_from_slice(data));
    let mut all_taken = true;
    while let (Ok(call), Ok(body)) = (reader.u8(), reader.bytes()) {
        let is_begin = call % 2 == 0;
        let response = async { if is_begin { incoming.begin(body).await } else { incoming.chunk(body).await } };
        all_taken &= runtime.block_on(response).is_ok();
    }
    drop(incoming);
    assert_eq!(folder.bytes(), 0, "an unfinished transfer leaves nothing behind");
    all_taken
}

fn chunks() -> Vec<Vec<u8>> {
    let id = 5_u64.to_le_bytes();
    let chunk = |offset: u64, content: &[u8]| {
        [&id[..], &offset.to_le_bytes(), &lz4_flex::block::compress_prepend_size(content)].concat()
    };
    let resumed = [(0, id.repeat(3)), (1, chunk(0, b"XBCSNAP\n")), (0, id.repeat(3)), (1, chunk(8, b"more of it"))];
    let encode = |calls: &[(u8, Vec<u8>)]| {
        let mut out = Vec::new();
        for (call, body) in calls {
            out.push(*call);
            put_bytes(&mut out, body);
        }
        out
    };
    vec![encode(&resumed[..2]), encode(&resumed)]
}

fn appends() -> Vec<Vec<u8>> {
    vec![peer::encode_append(&peer::sample_append(&batch())).into()]
}

fn append_responses() -> Vec<Vec<u8>> {
    use peer::Appended as Reply;
    let responses = [
        Reply::Success,
        Reply::PartialSuccess(Some(log_id(3, 300))),
        Reply::Conflict,
        Reply::HigherVote(Vote::new(9, 77)),
    ];
    let encode = |response| peer::encode_append_response(response).into();
    responses.iter().map(encode).collect()
}

fn proposals() -> Vec<Vec<u8>> {
    vec![peer::encode_proposal(3, &batch().into()).into()]
}

fn times_to_live() -> Vec<Vec<u8>> {
    let response =
        LeaseTimeToLiveResponse { revision: 9, id: -7, ttl: 60, granted_ttl: 600, keys: vec!["a".into(), "".into()] };
    vec![encode_time_to_live(&response).into()]
}

fn rejections() -> Vec<Vec<u8>> {
    let protocol = Rejection::Protocol { theirs: 1, yours: 2 };
    many(&[Ok(()), Err(protocol), Err(Rejection::Removed)])
}

fn vote_requests() -> Vec<Vec<u8>> {
    one(&VoteRequest { vote: Vote::new(5, 6), last_log_id: Some(log_id(4, 9)), leadership_transfer: false })
}

fn vote_responses() -> Vec<Vec<u8>> {
    one(&VoteResponse::new(Vote::new(5, 6), None, true))
}

fn transfers() -> Vec<Vec<u8>> {
    one(&TransferRequest { from_leader: Vote::new_committed(5, 6), to_node_id: 7, last_log_id: Some(log_id(5, 9)) })
}

fn about_leases() -> Vec<Vec<u8>> {
    one(&AboutLease { id: -7, keys: true, pace: Default::default() })
}

fn changes() -> Vec<Vec<u8>> {
    let peer_urls = vec!["http://127.0.0.1:2380".to_owned()];
    many(&[
        Change::Add { id: 7, peer_urls: peer_urls.clone(), is_learner: true },
        Change::Remove { id: 7 },
        Change::Update { id: 7, peer_urls: peer_urls.clone() },
        Change::Promote { id: 7 },
        Change::Publish {
            id: 7,
            name: "m0".to_owned(),
            client_urls: Vec::new(),
            incarnation: 3,
            peer_urls: Some(peer_urls),
        },
    ])
}

fn introductions() -> Vec<Vec<u8>> {
    let members = vec![(7, MemberInfo::default())];
    one(&ClusterInfo { cluster: 1, members, removed: vec![8], format: 2, membership_index: Some(3) })
}

fn members() -> Vec<Vec<u8>> {
    one(&vec![Member::default()])
}

fn verdicts() -> Vec<Vec<u8>> {
    many(&[Verdict::Accepted, Verdict::Refused, Verdict::Unknown])
}

fn ends() -> Vec<Vec<u8>> {
    one(&End { id: 5, vote: Vote::new_committed(5, 6) })
}

fn snapshot_responses() -> Vec<Vec<u8>> {
    one(&SnapshotResponse { vote: Vote::new_committed(5, 6) })
}

fn errors() -> Vec<Vec<u8>> {
    many(&[
        Error::EmptyKey,
        Error::Compacted { compact_revision: 5 },
        Error::NotLeader { leader: Some(7) },
        Error::Storage("text".to_owned()),
    ])
}
