//! Builds the response to a DNS query: it decides whether the query is answered at once or forwarded, and truncates responses that exceed
//! the size limit.
//!
//! It does no I/O, and must not depend on sockets.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use super::custom::Custom;
use super::forward::Forwarder;
use super::names::{NameKind, classify};
use super::node_names::NodeNames;
use super::outcome::{Answer, Outcome};
use super::records::{Lookup, TTL_SECONDS, Zone};
use super::wire::has_several_answers;
use crate::services::ServiceState;

/// The maximum size of a UDP response, in bytes. A response of this size crosses every network without fragmentation (DNS Flag Day 2020).
pub(super) const MAX_UDP_BYTES: u16 = 1232;
/// The maximum size in bytes of a UDP response to a client that advertises no size.
const CLASSIC_UDP_BYTES: u16 = 512;
/// The largest TCP response in bytes.
const MAX_TCP_BYTES: u16 = u16::MAX;
/// The longest chain of aliases that is followed.
const MAX_ALIASES: usize = 16;

/// The transport over which a query arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// The action to take for a query.
#[derive(Debug)]
pub(super) enum Decision {
    /// Send this DNS response to the client.
    Reply(Box<Message>),
    /// The DNS query is forwarded to the resolvers in `to`, or to those in the host's `resolv.conf` if `to` is `None`.
    ///
    /// If `chase` is `None`, the query is forwarded unchanged. Otherwise `chase` holds a partial response, and the resolvers are asked for
    /// the name that is needed to complete it: the target of a CNAME, or a rewritten name.
    Forward { to: Option<Arc<Forwarder>>, chase: Option<Box<Chase>> },
    /// Send no DNS response. The received message is itself a response, and answering it could loop forever.
    Silence,
}

/// A partial DNS response that still needs an upstream resolver's answer, either for the target of an alias (CNAME) or for a rewritten
/// name.
#[derive(Debug)]
pub(super) struct Chase {
    reply: Message,
    /// The DNS name under which the upstream resolver's records are returned to the client. It may differ from `target`, the name that is
    /// looked up upstream.
    name: Name,
    pub(super) target: Name,
    pub(super) kind: RecordType,
}

impl Chase {
    /// Completes a partial DNS response with `found`, an upstream resolver's answer for the CNAME target or rewritten name.
    pub(super) fn finish(mut self, found: Message) -> Message {
        self.reply.metadata.authoritative = false;
        self.reply.metadata.truncation = found.metadata.truncation;
        let answer = Answer {
            code: found.metadata.response_code,
            answers: found.answers,
            authorities: found.authorities,
            additionals: found.additionals,
        };
        complete(self.reply, answer, &self.target, &self.name)
    }
}

/// The cluster data from which the DNS server answers queries: its zone, Services, node names and custom configuration.
pub(super) struct Cluster<'a> {
    pub(super) zone: &'a Name,
    pub(super) server: IpAddr,
    /// The Services from which DNS queries are answered, or `None` until the DNS server has received them.
    pub(super) state: Option<&'a ServiceState>,
    pub(super) custom: &'a Custom,
    pub(super) nodes: &'a NodeNames,
}

impl Cluster<'_> {
    /// Looks a name up in the Services and nodes. Returns `None` if the name belongs to neither.
    fn find(&self, name: &Name, kind: RecordType) -> Option<Outcome> {
        let shape = classify(name, self.zone);
        if matches!(shape, NameKind::Outside | NameKind::Reverse(_))
            && let Some(outcome) = self.nodes.find(name, kind)
        {
            return Some(outcome);
        }
        if shape == NameKind::Outside {
            return None;
        }
        let Some(state) = self.state else {
            // Unknown is not the same as absent.
            return Some(Outcome::empty(ResponseCode::ServFail));
        };
        let zone = Zone { name: self.zone, server: self.server, state };
        Some(match zone.find(name, &shape, kind) {
            Lookup::Elsewhere => return None,
            Lookup::NoName => Outcome::negative(ResponseCode::NXDomain, Some(zone.soa())),
            Lookup::Records { answers, .. } if answers.is_empty() => {
                Outcome::negative(ResponseCode::NoError, Some(zone.soa()))
            }
            Lookup::Records { answers, additionals } => {
                Outcome::Answer(Answer { answers, additionals, ..Answer::default() })
            }
            Lookup::Alias(target) => Outcome::Alias { target, ttl: TTL_SECONDS },
        })
    }
}

/// Returns whether a query is the agent's probe of the DNS server, which asks for the SOA record of the cluster's zone. Such a query must
/// never be forwarded, whatever the configuration says.
pub(super) fn is_probe(request: &Message, zone: &Name) -> bool {
    let query = request.queries.first();
    query.is_some_and(|query| query.query_type() == RecordType::SOA && query.name() == zone)
}

/// Decides whether to answer, forward or ignore a message.
pub(super) fn decide(request: &Message, cluster: &Cluster<'_>) -> Decision {
    if request.metadata.message_type != MessageType::Query {
        return Decision::Silence;
    }
    if request.metadata.op_code != OpCode::Query {
        return reply(failure(request, ResponseCode::NotImp));
    }
    let [query] = request.queries.as_slice() else {
        return reply(failure(request, ResponseCode::FormErr));
    };
    if request.edns.as_ref().is_some_and(|edns| edns.version() != 0) {
        return reply(failure(request, ResponseCode::BADVERS));
    }
    let (name, kind) = (query.name().clone(), query.query_type());
    if !matches!(query.query_class(), DNSClass::IN | DNSClass::ANY) {
        // This server has no records of other classes, but their names must go to the same resolvers.
        return match cluster.custom.find(&name, kind, cluster.zone, &|_| None) {
            (asked, Outcome::Forward(to)) if asked == name => Decision::Forward { to, chase: None },
            _ => reply(failure(request, ResponseCode::ServFail)),
        };
    }
    if is_probe(request, cluster.zone) {
        resolve(request, name, kind, cluster, &Custom::default())
    } else {
        resolve(request, name, kind, cluster, cluster.custom)
    }
}

/// Resolves a DNS query for `name`, and decides how to respond. It follows CNAME aliases for as long as this server can resolve their
/// targets itself.
fn resolve(request: &Message, mut name: Name, kind: RecordType, cluster: &Cluster<'_>, custom: &Custom) -> Decision {
    let mut message = response(request);
    message.metadata.authoritative = true;
    for _ in 0..MAX_ALIASES {
        let (asked, outcome) = custom.find(&name, kind, cluster.zone, &|name| cluster.find(name, kind));
        match outcome {
            Outcome::Answer(answer) => return reply(complete(message, answer, &asked, &name)),
            Outcome::Alias { target, ttl } => {
                let alias = RData::CNAME(CNAME(target.clone()));
                message.add_answer(Record::from_rdata(name, ttl, alias));
                let closes_loop = message.answers.iter().any(|record| record.name == target);
                if closes_loop || kind == RecordType::CNAME {
                    break;
                }
                name = target;
            }
            Outcome::Forward(to) => {
                let is_as_asked = message.answers.is_empty() && asked == name;
                let chase = Chase { reply: message, name, target: asked, kind };
                let chase = (!is_as_asked).then(|| Box::new(chase));
                return Decision::Forward { to, chase };
            }
        }
    }
    reply(message)
}

/// Adds the records of `answer` to the response `message`, and returns the response. `asked` is the name that was looked up, and `name` is
/// the name that the client expects, so records for `asked` are renamed to `name`. If `message` already holds a CNAME, an NXDOMAIN for its
/// target does not change the response code.
fn complete(mut message: Message, mut answer: Answer, asked: &Name, name: &Name) -> Message {
    let renamed = answer.answers.iter_mut().filter(|r| r.name == *asked);
    renamed.for_each(|record| record.name = name.clone());
    if answer.code != ResponseCode::NXDomain || message.answers.is_empty() {
        message.metadata.response_code = answer.code;
    }
    rotate(&mut answer.answers, message.metadata.id);
    message.add_answers(answer.answers);
    message.add_authorities(answer.authorities);
    message.add_additionals(answer.additionals);
    message
}

/// Rotates the answer records by the query's id, as CoreDNS's `loadbalance` does, since clients use the first record. Aliases stay in
/// front.
fn rotate(answers: &mut [Record], id: u16) {
    let is_same_set = |a: &Record, b: &Record| a.record_type() == b.record_type() && a.name == b.name;
    for set in answers.chunk_by_mut(is_same_set) {
        set.rotate_left(usize::from(id) % set.len());
    }
}

fn reply(message: Message) -> Decision {
    Decision::Reply(Box::new(message))
}

/// Builds a DNS response to `request` that has no records yet.
fn response(request: &Message) -> Message {
    let mut message = Message::response(request.metadata.id, request.metadata.op_code);
    message.metadata.recursion_desired = request.metadata.recursion_desired;
    message.metadata.recursion_available = true;
    message.add_queries(request.queries.iter().cloned());
    if let Some(theirs) = &request.edns {
        let mut edns = Edns::new();
        // RFC 3225, 3.
        edns.set_dnssec_ok(theirs.flags().dnssec_ok);
        edns.set_max_payload(MAX_UDP_BYTES);
        message.set_edns(edns);
    }
    message
}

/// Returns an empty response with the error `code`.
pub(super) fn failure(request: &Message, code: ResponseCode) -> Message {
    let mut message = response(request);
    message.metadata.response_code = code;
    message
}

/// Returns the maximum response size in bytes that the client accepts.
fn limit(request: &Message, transport: Transport) -> u16 {
    match (transport, &request.edns) {
        (Transport::Tcp, _) => MAX_TCP_BYTES,
        (Transport::Udp, Some(edns)) => edns.max_payload().clamp(CLASSIC_UDP_BYTES, MAX_UDP_BYTES),
        (Transport::Udp, None) => CLASSIC_UDP_BYTES,
    }
}

/// Prepares a response from an upstream resolver for the client. It rotates the order of the address records for round-robin load
/// balancing, and truncates the response if it exceeds the size that the client accepts.
pub(super) fn fit(response: Vec<u8>, request: &Message, transport: Transport) -> Option<Vec<u8>> {
    let fits = response.len() <= usize::from(limit(request, transport));
    let kind = request.queries.first().map(|query| query.query_type());
    let is_balanced = matches!(kind, Some(RecordType::A | RecordType::AAAA | RecordType::MX));
    if fits && !(is_balanced && has_several_answers(&response)) {
        return Some(response);
    }
    let Ok(mut message) = Message::from_vec(&response) else {
        return fits.then_some(response);
    };
    rotate(&mut message.answers, request.metadata.id);
    encode(&message, request, transport)
}

/// Encodes a response. A response that is too large gets the truncation flag but keeps as many records as fit, since some clients cannot
/// retry over TCP.
pub(super) fn encode(message: &Message, request: &Message, transport: Transport) -> Option<Vec<u8>> {
    let limit = limit(request, transport);
    let bytes = message.to_vec().ok()?;
    if bytes.len() <= usize::from(limit) {
        return Some(bytes);
    }
    // Without the extras it may fit.
    let mut smaller = message.clone();
    smaller.additionals.clear();
    let bytes = smaller.to_vec().ok()?;
    if bytes.len() <= usize::from(limit) {
        return Some(bytes);
    }
    let mut cut = message.truncate();
    let (mut fits, mut most) = (0, message.answers.len());
    while fits < most {
        let tried = (fits + most).div_ceil(2);
        cut.answers = message.answers[..tried].to_vec();
        if cut.to_vec().ok()?.len() <= usize::from(limit) {
            fits = tried;
        } else {
            most = tried - 1;
        }
    }
    cut.answers = message.answers[..fits].to_vec();
    cut.to_vec().ok()
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;
    use serde_json::json;

    use super::*;
    use crate::services::{ServiceInfo, SliceInfo};

    fn question(name: &str, kind: RecordType) -> Message {
        let mut message = Message::query();
        message.add_query(Query::query(Name::from_ascii(name).expect("name"), kind));
        message
    }

    fn decided(request: &Message, state: Option<&ServiceState>) -> Decision {
        let zone = Name::from_ascii("cluster.local.").expect("name");
        decide(
            request,
            &Cluster {
                zone: &zone,
                server: "10.43.0.10".parse().expect("address"),
                state,
                custom: &Custom::default(),
                nodes: &NodeNames::default(),
            },
        )
    }

    fn replied(request: &Message, state: Option<&ServiceState>) -> Message {
        match decided(request, state) {
            Decision::Reply(message) => *message,
            other => panic!("no reply: {other:?}"),
        }
    }

    fn crowded(endpoints: usize) -> ServiceState {
        let mut state = ServiceState::default();
        let service = json!({"metadata": {"namespace": "ns", "name": "db"}, "spec": {"clusterIP": "None"}});
        let service = serde_json::from_value(service).expect("a Service");
        state.apply_service(ServiceInfo::from_api(&service).expect("complete"));
        let endpoints: Vec<_> = (0..endpoints).map(|i| json!({"addresses": [format!("10.42.1.{i}")]})).collect();
        let slice = json!({
            "metadata": {"namespace": "ns", "name": "db-1", "labels": {"kubernetes.io/service-name": "db"}},
            "addressType": "IPv4", "endpoints": endpoints,
        });
        let slice = serde_json::from_value(slice).expect("a slice");
        state.apply_slice(SliceInfo::from_api(&slice).expect("complete"));
        state
    }

    #[test]
    fn unknown_cluster_names_get_nxdomain_with_the_soa_record() {
        let state = ServiceState::default();
        let message = replied(&question("a.b.svc.cluster.local.", RecordType::A), Some(&state));
        assert_eq!(message.metadata.response_code, ResponseCode::NXDomain);
        assert_eq!(message.authorities[0].record_type(), RecordType::SOA);
        let unsynced = replied(&question("a.b.svc.cluster.local.", RecordType::A), None);
        assert_eq!(unsynced.metadata.response_code, ResponseCode::ServFail);
        assert!(matches!(decided(&question("example.org.", RecordType::A), None), Decision::Forward { .. }));
    }

    #[test]
    fn large_dns_responses_are_truncated_only_over_udp() {
        let state = crowded(200);
        let mut request = question("db.ns.svc.cluster.local.", RecordType::A);
        let message = replied(&request, Some(&state));
        let bytes = encode(&message, &request, Transport::Udp).expect("bytes");
        let udp = Message::from_vec(&bytes).expect("message");
        assert!(udp.metadata.truncation && udp.answers.len() > 25, "{udp}");
        // Not one more fits.
        assert!((512 - 15..=512).contains(&bytes.len()), "{}", bytes.len());
        let tcp = Message::from_vec(&encode(&message, &request, Transport::Tcp).expect("bytes")).expect("message");
        assert!(!tcp.metadata.truncation && tcp.answers.len() == 200);
        let state = crowded(40);
        let mut edns = Edns::new();
        edns.set_max_payload(4096);
        request.set_edns(edns);
        let message = replied(&request, Some(&state));
        let udp = Message::from_vec(&encode(&message, &request, Transport::Udp).expect("bytes")).expect("message");
        assert!(!udp.metadata.truncation && udp.answers.len() == 40 && udp.edns.is_some());
    }

    #[test]
    fn chains_of_external_name_services_are_resolved_and_cycles_terminate() {
        let mut state = crowded(1);
        for (name, to) in [("a", "b"), ("b", "db"), ("x", "y"), ("y", "x"), ("out", "far")] {
            let spec = json!({"type": "ExternalName", "externalName": format!("{to}.ns.svc.cluster.local")});
            let service = json!({"metadata": {"namespace": "ns", "name": name}, "spec": spec});
            let service = serde_json::from_value(service).expect("a Service");
            state.apply_service(ServiceInfo::from_api(&service).expect("complete"));
        }
        let types = |name: &str| {
            let request = question(&format!("{name}.ns.svc.cluster.local."), RecordType::A);
            let answers = replied(&request, Some(&state)).answers;
            let types = answers.iter().map(|r| r.record_type().to_string());
            types.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(types("a"), "CNAME CNAME A");
        assert_eq!(types("x"), "CNAME CNAME");
        assert_eq!(types("out"), "CNAME");
    }

    #[test]
    fn incoming_dns_response_gets_no_reply() {
        let mut message = question("example.org.", RecordType::A);
        message.metadata.message_type = MessageType::Response;
        assert!(matches!(decided(&message, None), Decision::Silence));
    }
}
