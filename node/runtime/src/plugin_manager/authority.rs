//! Replaces the `:authority` header of HTTP/2 requests before the server parses them.
//!
//! A gRPC client that dials a Unix socket by its path, as most device plugins do, sends that path as the authority, plain or
//! percent-encoded. The Go gRPC server ignores the value, but the crate `h2` resets the stream because the value is not a host name.
//!
//! The replacement needs no HPACK state. It is never longer than the original value, so the server's dynamic table holds every entry that
//! the client's table holds, at the same indexes (RFC 7541, 2.3.3 and 4.4).

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, DuplexStream};
use tokio::net::UnixStream;

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The type of the HTTP/2 frame that starts a request.
const HEADERS: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
const AUTHORITY: &[u8] = b"\x0a:authority";
/// The value that replaces the HTTP/2 header `:authority`: the one-letter host name `a`, encoded as an HPACK string.
const REPLACEMENT: &[u8] = b"\x01a";

/// Relays an HTTP/2 connection between a plugin's gRPC client and the agent's server until either closes it. The header `:authority` of the
/// client's requests is replaced on the way.
pub(super) async fn relay(mut client: UnixStream, server: DuplexStream) {
    let (from_client, mut to_client) = client.split();
    let (mut from_server, to_server) = tokio::io::split(server);
    tokio::select! {
        _ = copy_frames(BufReader::new(from_client), to_server) => {}
        _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
    }
}

async fn copy_frames(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;
    loop {
        let mut header = [0; FRAME_HEADER_BYTES];
        from.read_exact(&mut header).await?;
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
        let mut payload = Vec::new();
        let mut frame = (&mut from).take(length.into());
        frame.read_to_end(&mut payload).await?;
        if header[3] == HEADERS
            && let Some(value) = authority(&payload, header[4])
        {
            payload.splice(value, REPLACEMENT.iter().copied());
            let length = u32::try_from(payload.len()).unwrap_or(length);
            header[..3].copy_from_slice(&length.to_be_bytes()[1..]);
        }
        to.write_all(&header).await?;
        to.write_all(&payload).await?;
    }
}

/// Returns the range of the literal value of `:authority` in a HEADERS frame, including its length prefix.
fn authority(payload: &[u8], flags: u8) -> Option<std::ops::Range<usize>> {
    let mut block = Block { bytes: payload, at: 0 };
    if flags & PADDED != 0 {
        let padding = usize::from(*payload.first()?);
        block.bytes = payload.get(..payload.len().checked_sub(padding)?)?;
        block.at = 1;
    }
    if flags & PRIORITY != 0 {
        block.at += PRIORITY_BYTES;
    }
    loop {
        // RFC 7541, 6: an indexed field, a literal that is indexed, a table size, other literals.
        let (prefix, is_literal) = match block.bytes.get(block.at)? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = block.integer(prefix)?;
        if !is_literal {
            continue;
        }
        let is_authority = match index {
            0 => payload.get(block.string()?)? == AUTHORITY,
            _ => index == AUTHORITY_INDEX,
        };
        let value = block.string()?;
        if is_authority {
            return Some(value).filter(|value| value.len() >= REPLACEMENT.len());
        }
    }
}

/// A reader of HPACK's primitives. Its methods return `None` at the end of the bytes.
struct Block<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Block<'_> {
    fn byte(&mut self) -> Option<usize> {
        let byte = *self.bytes.get(self.at)?;
        self.at += 1;
        Some(byte.into())
    }

    fn integer(&mut self, prefix_bits: u32) -> Option<usize> {
        let most = (1 << prefix_bits) - 1;
        let mut value = self.byte()? & most;
        if value < most {
            return Some(value);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value += (byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    fn string(&mut self) -> Option<std::ops::Range<usize>> {
        let start = self.at;
        let length = self.integer(7)?;
        self.at += length;
        (self.at <= self.bytes.len()).then_some(start..self.at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags, 0, 0, 0, 1][..], payload].concat()
    }

    fn relayed(frames: &[u8]) -> Vec<u8> {
        let sent = [&[0; PREFACE_BYTES][..], frames].concat();
        let mut received = Vec::new();
        let _ = futures::executor::block_on(copy_frames(sent.as_slice(), &mut received));
        received.split_off(PREFACE_BYTES)
    }

    #[test]
    fn relay_changes_only_the_authority_header() {
        let check = |flags, sent: &[u8], expect: &[u8]| {
            let data = frame(0, 0, b"\x41\x02/s");
            let sent = [frame(HEADERS, flags, sent), data.clone()].concat();
            assert_eq!(relayed(&sent), [frame(HEADERS, flags, expect), data].concat());
        };
        // As Go: by the static name, in Huffman's code (RFC 7541, C.4.1), after a table size and a path.
        check(
            0,
            b"\x3f\xe1\x1f\x83\x86\x45\x02/x\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff\xbe",
            b"\x3f\xe1\x1f\x83\x86\x45\x02/x\x41\x01a\xbe",
        );
        // As gRPC's C core: by a literal name.
        check(
            0,
            b"\x40\x05:path\x02/x\x40\x0a:authority\x09var%2Flib\x83",
            b"\x40\x05:path\x02/x\x40\x0a:authority\x01a\x83",
        );
        check(PADDED | PRIORITY, b"\x02\x41\x01\x41\x01\x41\x01\x04/a/b\0\0", b"\x02\x41\x01\x41\x01\x41\x01\x01a\0\0");
        for unchanged in [&b"\x83\x86\xbe\xbf"[..], b"\x41\x00", b"\x41\x09/cut"] {
            check(0, unchanged, unchanged);
        }
    }

    proptest! {
        #[test]
        fn rewriting_the_authority_header_never_makes_an_http2_frame_larger_and_never_panics(flags: u8, payload in prop::collection::vec(any::<u8>(), 0..64)) {
            let sent = frame(HEADERS, flags, &payload);
            let received = relayed(&sent);
            prop_assert!(received.len() <= sent.len());
            prop_assert_eq!(usize::from(received[2]) + FRAME_HEADER_BYTES, received.len());
        }
    }
}
