//! Encodes the load generator's request headers with HPACK (RFC 7541), as compactly as any client: a header that was sent before is
//! replaced by its index in the dynamic table.

use bytes::{BufMut, Bytes, BytesMut};

/// The first index of HPACK's dynamic table, which follows the static table.
const OWN_TABLE: usize = 62;
/// The HPACK encoding of the header `:method: POST` as a static table index. `HTTP` is the same for `:scheme: http`.
const POST: u8 = 0x83;
const HTTP: u8 = 0x86;
/// The prefix of a literal header that is added to the dynamic table. It is combined with the index of the header's name, or with 0 if a
/// literal name follows.
const INCREMENTAL_INDEXING: u8 = 0x40;
const AUTHORITY: u8 = 1;
const PATH: u8 = 4;
const CONTENT_TYPE: u8 = 31;
/// The HPACK bit prefix of a header that is sent as an index into the static or dynamic table.
const INDEXED: u8 = 0x80;

/// The HPACK encoder state of one connection: the headers that it has sent.
pub struct Headers {
    address: String,
    /// The gRPC methods whose path header was sent, in the order of sending. Each is paired with the number of headers that were added to
    /// the HPACK dynamic table before it. The newest header has the smallest table index.
    methods: Vec<(&'static str, usize)>,
    /// The positions in the HPACK dynamic table of the three headers that are the same for all calls, or `None` until they have been sent
    /// once.
    others: Option<[usize; 3]>,
    /// The total number of headers that were added to the dynamic table.
    sent: usize,
}

impl Headers {
    pub fn new(address: &str) -> Self {
        Self { address: address.to_owned(), methods: Vec::new(), others: None, sent: 0 }
    }

    /// Encodes the header block for a call of `method`.
    pub fn block(&mut self, method: &'static str) -> Bytes {
        // Names that begin with a colon come first.
        let mut out = BytesMut::from(&[POST, HTTP][..]);
        let known = self.methods.iter().find(|(known, _)| *known == method);
        match known.map(|(_, at)| *at) {
            Some(at) => out.put_u8(self.number(at)),
            None => {
                self.methods.push((method, self.sent));
                self.remember(&mut out, PATH, None, &format!("/etcdserverpb.{method}"));
            }
        }
        match self.others {
            Some(others) => out.extend(others.map(|at| self.number(at))),
            None => {
                self.others = Some([self.sent, self.sent + 1, self.sent + 2]);
                self.remember(&mut out, AUTHORITY, None, &self.address.clone());
                self.remember(&mut out, CONTENT_TYPE, None, "application/grpc");
                self.remember(&mut out, 0, Some("te"), "trailers");
            }
        }
        out.freeze()
    }

    fn number(&self, at: usize) -> u8 {
        let number = OWN_TABLE + self.sent - 1 - at;
        debug_assert!(number < 127, "few methods");
        INDEXED | number as u8
    }

    fn remember(&mut self, out: &mut BytesMut, name: u8, own_name: Option<&str>, value: &str) {
        out.put_u8(INCREMENTAL_INDEXING | name);
        for text in own_name.into_iter().chain([value]) {
            debug_assert!(text.len() < 127, "short headers");
            out.put_u8(text.len() as u8);
            out.put_slice(text.as_bytes());
        }
        self.sent += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_headers_are_encoded_as_table_indexes() {
        let mut headers = Headers::new("h:1");
        let first = headers.block("KV/Put");
        let expect = b"\x83\x86\x44\x14/etcdserverpb.KV/Put\x41\x03h:1\x5f\x10application/grpc\x40\x02te\x08trailers";
        assert_eq!(&first[..], expect);
        // Numbers 62 to 65, the newest first: te, the content's type, the authority, the path.
        let again = headers.block("KV/Put");
        assert_eq!(&again[..], [0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe]);
        let other = headers.block("KV/Range");
        assert_eq!(&other[..3], [0x83, 0x86, 0x44]);
        assert_eq!(&other[other.len() - 3..], [0xc1, 0xc0, 0xbf]);
        assert_eq!(headers.block("KV/Put")[2], 0xc2);
    }
}
