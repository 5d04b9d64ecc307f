//! Decodes the gRPC framing of a unary call's single message from the chunks of its body. It does no I/O.

use bytes::{Bytes, BytesMut};
use tonic::{Code, Status};

/// The length of a gRPC frame header: one byte for the compression flag, and four for the message's length.
pub(crate) const FRAME_HEADER: usize = 5;

/// A partly received gRPC message.
pub(crate) struct Framing {
    whole: Bytes,
    limit: usize,
}

impl Framing {
    /// Creates a decoder for a message of at most `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self { whole: Bytes::new(), limit }
    }

    /// Appends the next chunk of a gRPC request body to the buffered message.
    ///
    /// # Errors
    ///
    /// Fails if the message, or the length that its header declares, is too large.
    pub fn take(&mut self, data: Bytes) -> Result<(), Status> {
        self.whole = joined(std::mem::take(&mut self.whole), data);
        let limit = self.limit;
        let announced = announced(&self.whole).unwrap_or(0);
        if announced > limit || self.whole.len() > FRAME_HEADER + limit {
            let size = announced.max(self.whole.len() - FRAME_HEADER);
            let text = format!("grpc: received message larger than max ({size} vs. {limit})");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        Ok(())
    }

    /// Returns the gRPC message of a unary request. Call it once the request body has ended.
    ///
    /// # Errors
    ///
    /// Fails if the message is compressed or truncated, or if more data follows it.
    pub fn end(mut self) -> Result<Bytes, Status> {
        let incomplete = || Status::internal("unexpected EOF");
        let len = announced(&self.whole).ok_or_else(incomplete)?;
        if self.whole[0] != 0 {
            return Err(Status::internal("grpc: compressed flag set with identity or empty encoding"));
        }
        if self.whole.len() != FRAME_HEADER + len {
            return Err(incomplete());
        }
        Ok(self.whole.split_off(FRAME_HEADER))
    }
}

fn joined(whole: Bytes, next: Bytes) -> Bytes {
    if whole.is_empty() {
        return next;
    }
    // Rarely more than one piece; many only for large values.
    let mut both = whole.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
    both.extend_from_slice(&next);
    both.freeze()
}

/// Returns the message length that the gRPC frame header declares, or `None` until the header has arrived.
fn announced(whole: &[u8]) -> Option<usize> {
    let header = whole.first_chunk::<FRAME_HEADER>()?;
    Some(u32::from_be_bytes([header[1], header[2], header[3], header[4]]) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_message_is_reassembled_from_body_chunks_and_bad_framing_is_rejected() {
        let check = |pieces: &[&'static [u8]], expect: Result<&str, &str>| {
            let mut framing = Framing::new(4);
            let mut taken = pieces.iter().map(|piece| framing.take(Bytes::from_static(piece)));
            let refused = taken.find_map(Result::err);
            let response = match refused {
                Some(refused) => Err(refused),
                None => framing.end(),
            };
            let response = response.map(|message| message.to_vec());
            let response = response.map_err(|status| status.message().to_owned());
            let expect = expect.map(|text| text.as_bytes().to_vec());
            assert_eq!(response, expect.map_err(str::to_owned), "{pieces:?}");
        };
        check(&[b"\0\0\0\0\x03abc"], Ok("abc"));
        check(&[b"\0\0", b"", b"\0\0\x03a", b"bc"], Ok("abc"));
        check(&[b"\0\0\0\0\0"], Ok(""));
        check(&[], Err("unexpected EOF"));
        check(&[b"\0\0\0\0"], Err("unexpected EOF"));
        check(&[b"\0\0\0\0\x03ab"], Err("unexpected EOF"));
        check(&[b"\0\0\0\0\x01ab"], Err("unexpected EOF"));
        let compressed = "grpc: compressed flag set with identity or empty encoding";
        check(&[b"\x01\0\0\0\0"], Err(compressed));
        let large = "grpc: received message larger than max (5 vs. 4)";
        check(&[b"\0\0\0\0\x05"], Err(large));
        check(&[b"\0\0\0\0\x04", b"abcde"], Err(large));
    }
}
