//! Operations on the raw bytes of a DNS message, for cases where decoding the message is unnecessary or impossible. They do no I/O.

const HEADER_BYTES: usize = 12;
/// The bit in the third byte of the DNS header that marks a response.
const RESPONSE: u8 = 0x80;
const TRUNCATED: u8 = 0x02;
const OPCODE_AND_RECURSION: u8 = 0x79;
const FORMERR: u8 = 1;
/// The record type of the EDNS OPT record, which has flags in place of a TTL.
const OPT: [u8; 2] = [0, 41];
/// The smallest value of a label's length byte that marks a compression pointer to the rest of the name.
const POINTER: u8 = 0xc0;

/// Returns the bytes of a DNS message's question: its name, type and class. Returns `None` unless the message has exactly one question.
pub(super) fn question(message: &[u8]) -> Option<&[u8]> {
    let rest = message.get(HEADER_BYTES..).filter(|_| message[4..6] == [0, 1])?;
    let mut end = 0;
    while let length @ 1.. = *rest.get(end)? {
        end += usize::from(length) + 1;
    }
    rest.get(..end + 5)
}

/// Whether a response has the id and the question of a query (RFC 5452, 9.1). Some servers leave the question out of an error.
pub(super) fn is_response_to(response: &[u8], query: &[u8]) -> bool {
    if response.len() < HEADER_BYTES || response[..2] != query[..2] || response[2] & RESPONSE == 0 {
        return false;
    }
    match (question(response), question(query)) {
        (Some(answered), Some(asked)) => {
            let (name, kind) = asked.split_at(asked.len() - 4);
            answered.strip_suffix(kind).is_some_and(|theirs| theirs.eq_ignore_ascii_case(name))
        }
        _ => response[6..8] == [0, 0] && (response[3] & 0x0f != 0 || is_truncated(response)),
    }
}

pub(super) fn is_truncated(message: &[u8]) -> bool {
    message.get(2).is_some_and(|flags| flags & TRUNCATED != 0)
}

pub(super) fn has_several_answers(message: &[u8]) -> bool {
    message.get(6..8).is_some_and(|count| count > &[0, 1][..])
}

/// Lowers the TTL of each record in a raw DNS response to at most `seconds`. Stops and returns `None` if a record is cut short.
pub(super) fn limit_ttls(response: &mut [u8], seconds: u32) -> Option<()> {
    let mut at = HEADER_BYTES + question(response)?.len();
    while at < response.len() {
        while let length @ 1..POINTER = *response.get(at)? {
            at += usize::from(length) + 1;
        }
        at += if response[at] == 0 { 1 } else { 2 };
        // The type, the class, the TTL and the length of the data.
        let fields = response.get_mut(at..at + 10)?;
        if fields[..2] != OPT && fields[4..8] > seconds.to_be_bytes()[..] {
            fields[4..8].copy_from_slice(&seconds.to_be_bytes());
        }
        at += 10 + usize::from(u16::from_be_bytes([fields[8], fields[9]]));
    }
    Some(())
}

/// Returns the DNS query without its EDNS options, which a server may ignore (RFC 6891, 6.1.2). They are removed because the DNS decoder
/// rejects some valid options, such as a client subnet with the address family 0.
pub(super) fn without_options(query: &[u8]) -> Option<Vec<u8>> {
    let start = HEADER_BYTES + question(query)?.len();
    // The root's name, the type OPT, the payload size and the flags; then the length of the options.
    let (record, rest) = query[start..].split_first_chunk::<9>()?;
    let (length, options) = rest.split_first_chunk::<2>()?;
    let is_whole = usize::from(u16::from_be_bytes(*length)) == options.len();
    (record[..3] == [0, 0, 41] && is_whole).then(|| [&query[..start + 9], &[0, 0]].concat())
}

/// Returns the FORMERR response to a query that cannot be decoded (RFC 1035, 4.1.1), or `None` if the message is not a query.
pub(super) fn format_error(query: &[u8]) -> Option<Vec<u8>> {
    let header = query.first_chunk::<HEADER_BYTES>().filter(|header| header[2] & RESPONSE == 0)?;
    let flags = [header[2] & OPCODE_AND_RECURSION | RESPONSE, FORMERR];
    Some([&header[..2], &flags, &[0; 8]].concat())
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Message;
    use proptest::prelude::*;

    use super::*;

    const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";

    #[test]
    fn dns_response_with_a_different_question_does_not_match_the_query() {
        let response = |question: &[u8]| [b"\0\x07\x81\x80\0\x01\0\0\0\0\0\0", question].concat();
        assert!(is_response_to(&response(b"\x01A\0\0\x01\0\x01"), QUERY));
        assert!(!is_response_to(&response(b"\x01b\0\0\x01\0\x01"), QUERY));
        assert!(!is_response_to(&response(b"\x01a\0\0\x1c\0\x01"), QUERY));
        assert!(is_response_to(&format_error(QUERY).unwrap(), QUERY));
        assert!(!is_response_to(QUERY, QUERY));
    }

    #[test]
    fn dns_query_with_an_edns_client_subnet_of_address_family_0_can_be_decoded() {
        let mut query = [QUERY, b"\0\0\x29\x10\0\0\0\x80\0\0\x08\0\x08\0\x04\0\0\0\0"].concat();
        query[11] = 1;
        let message = Message::from_vec(&without_options(&query).unwrap()).unwrap();
        assert_eq!(message.edns.unwrap().max_payload(), 4096);
    }

    #[test]
    fn capping_the_ttls_of_a_dns_response_lowers_only_those_above_the_cap() {
        let response = |long: &[u8]| {
            let address = [b"\xc0\x0c\0\x01\0\x01", long, b"\0\x04\xc0\0\x02\x01"].concat();
            let short = b"\x01b\xc0\x0c\0\x10\0\x01\0\0\0\x05\0\x01\0";
            let edns = b"\0\0\x29\x10\0\0\0\x80\0\0\0";
            [QUERY, short, &address, edns].concat()
        };
        let mut limited = response(&300_u32.to_be_bytes());
        assert_eq!(limit_ttls(&mut limited, 30), Some(()));
        assert_eq!(limited, response(&30_u32.to_be_bytes()));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_cause_no_panic_and_a_formerr_response_never_triggers_another(tail in prop::collection::vec(0..5_u8, 0..30), keep in 0..13_usize) {
            let bytes = [&QUERY[..keep], &tail].concat();
            let _ = (without_options(&bytes), is_response_to(&bytes, QUERY), has_several_answers(&bytes));
            let _ = limit_ttls(&mut bytes.clone(), 1);
            prop_assert_eq!(format_error(&bytes).and_then(|error| format_error(&error)), None);
        }
    }
}
