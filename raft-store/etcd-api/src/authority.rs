//! Rewrites `:authority` in the incoming half of a connection, so that the HTTP/2 library accepts it.
//!
//! Go's etcd client with an endpoint `http://HOST:PORT` sends that whole URL as `:authority`, which etcd accepts and the library rejects as
//! a protocol error. Such a value is replaced in the header block before the library sees it; no part of the API reads it. A shorter value
//! leaves the decoder's table with at least the entries that the client relies on.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The preface with which every HTTP/2 connection begins.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER: usize = 9;
/// The maximum size of an HTTP/2 frame, in bytes. It is the protocol's default. The HTTP/2 library is not configured with a different
/// limit, so it rejects larger frames.
const MAX_FRAME: usize = 16 * 1024;
const HEADERS: u8 = 1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The value that is substituted for an HTTP/2 `:authority` header that holds a whole URL, which Go's etcd client sends and the HTTP/2
/// library rejects.
const REPLACEMENT: &[u8] = b"etcd";
/// Bytes read from the network at a time.
const READ: usize = 16 * 1024;

/// The parser's position in a stream of HTTP/2 frames whose `:authority` header is being rewritten.
enum State {
    /// The stream is still in the HTTP/2 connection preface. The field is the number of preface bytes seen so far.
    Preface(usize),
    /// The field is the number of bytes of the HTTP/2 stream that pass through unchanged before the next frame begins.
    Pass(usize),
    /// The connection is not HTTP/2, so all bytes pass through unchanged.
    Plain,
}

/// Finds and rewrites `:authority` values in a stream of bytes. It does no I/O.
struct Rewriter {
    state: State,
    /// The buffered beginning of an incomplete frame.
    partial: Vec<u8>,
}

impl Rewriter {
    fn new() -> Self {
        Self { state: State::Preface(0), partial: Vec::new() }
    }

    /// Processes bytes that were read from the connection, and appends the bytes for the HTTP/2 library to `out`.
    fn feed(&mut self, mut input: &[u8], out: &mut Vec<u8>) {
        while !input.is_empty() {
            match self.state {
                State::Plain => {
                    out.extend_from_slice(input);
                    return;
                }
                State::Preface(seen) => {
                    let count = input.len().min(PREFACE.len() - seen);
                    let (head, rest) = input.split_at(count);
                    out.extend_from_slice(head);
                    self.state = if head != &PREFACE[seen..seen + count] {
                        State::Plain
                    } else if seen + count == PREFACE.len() {
                        State::Pass(0)
                    } else {
                        State::Preface(seen + count)
                    };
                    input = rest;
                }
                State::Pass(0) => input = self.frame(input, out),
                State::Pass(left) => {
                    let count = input.len().min(left);
                    out.extend_from_slice(&input[..count]);
                    self.state = State::Pass(left - count);
                    input = &input[count..];
                }
            }
        }
    }

    /// Moves the header of the next HTTP/2 frame from `input` to `out`. A HEADERS frame is moved whole, with its `:authority` rewritten.
    /// Returns the rest of `input`.
    fn frame<'a>(&mut self, input: &'a [u8], out: &mut Vec<u8>) -> &'a [u8] {
        let missing = self.wanted() - self.partial.len();
        let (head, rest) = input.split_at(missing.min(input.len()));
        self.partial.extend_from_slice(head);
        if self.partial.len() < FRAME_HEADER || self.partial.len() < self.wanted() {
            return rest;
        }
        let (length, is_headers) = (self.length(), self.is_headers());
        if is_headers {
            rewrite(&mut self.partial);
        }
        out.append(&mut self.partial);
        self.state = State::Pass(if is_headers { 0 } else { length });
        rest
    }

    /// Returns the number of bytes that must have arrived before the current frame can be inspected.
    fn wanted(&self) -> usize {
        if self.partial.len() >= FRAME_HEADER && self.is_headers() {
            FRAME_HEADER + self.length()
        } else {
            FRAME_HEADER
        }
    }

    fn length(&self) -> usize {
        let bytes = &self.partial;
        usize::from(bytes[0]) << 16 | usize::from(bytes[1]) << 8 | usize::from(bytes[2])
    }

    /// Returns whether the frame is a HEADERS frame with a complete header block. Blocks that span several frames pass through unchanged,
    /// because this API's headers are never that long.
    fn is_headers(&self) -> bool {
        self.partial[3] == HEADERS && self.partial[4] & END_HEADERS != 0 && self.length() <= MAX_FRAME
    }
}

/// Replaces the `:authority` value in a complete HTTP/2 HEADERS frame with `etcd` if the value is a URL, which the HTTP/2 library would
/// reject.
fn rewrite(frame: &mut Vec<u8>) {
    let flags = frame[4];
    let mut start = FRAME_HEADER;
    let mut end = frame.len();
    if flags & PADDED != 0 {
        let Some(&padding) = frame.get(start) else {
            return;
        };
        start += 1;
        end = end.saturating_sub(usize::from(padding));
    }
    if flags & PRIORITY != 0 {
        start += 5;
    }
    let Some(block) = frame.get(start..end) else {
        return;
    };
    let Some((from, to)) = find_url(block) else {
        return;
    };
    let mut value = vec![REPLACEMENT.len() as u8];
    value.extend_from_slice(REPLACEMENT);
    frame.splice(start + from..start + to, value);
    let length = frame.len() - FRAME_HEADER;
    frame[..3].copy_from_slice(&[(length >> 16) as u8, (length >> 8) as u8, length as u8]);
}

/// Searches an HTTP/2 header block (HPACK, RFC 7541) for a literal `:authority` value that is a URL. Returns the start and end offsets of
/// that value.
fn find_url(block: &[u8]) -> Option<(usize, usize)> {
    /// The index of `:authority` in HPACK's static table.
    const AUTHORITY: usize = 1;
    let mut at = 0;
    while at < block.len() {
        let first = block[at];
        if first & 0x80 != 0 {
            // An indexed field.
            integer(block, &mut at, 7)?;
        } else if first & 0xe0 == 0x20 {
            // A change of the table's size.
            integer(block, &mut at, 5)?;
        } else {
            let bits = if first & 0xc0 == 0x40 { 6 } else { 4 };
            let name = integer(block, &mut at, bits)?;
            if name == 0 {
                string(block, &mut at)?;
            }
            let from = at;
            let (huffman, value) = string(block, &mut at)?;
            if name == AUTHORITY && is_url(huffman, value) {
                return Some((from, at));
            }
        }
    }
    None
}

fn integer(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mask = (1usize << bits) - 1;
    let mut number = usize::from(*block.get(*at)?) & mask;
    *at += 1;
    if number < mask {
        return Some(number);
    }
    for shift in (0..28).step_by(7) {
        let byte = *block.get(*at)?;
        *at += 1;
        number += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

fn string<'a>(block: &'a [u8], at: &mut usize) -> Option<(bool, &'a [u8])> {
    let huffman = block.get(*at)? & 0x80 != 0;
    let length = integer(block, at, 7)?;
    let value = block.get(*at..at.checked_add(length)?)?;
    *at += length;
    Some((huffman, value))
}

/// Returns whether an HTTP/2 header value begins with `http://`, `https://` or `#`. Newer etcd clients send an `:authority` that begins
/// with `#initially=[`. `huffman` says whether the value is Huffman-coded.
fn is_url(huffman: bool, value: &[u8]) -> bool {
    const PLAIN: [&[u8]; 3] = [b"http://", b"https://", b"#"];
    /// The prefixes `http://`, `https://` and `#` in HPACK's Huffman code. Each is given as its left-aligned bits and the number of those
    /// bits.
    const CODED: [(u64, u32); 3] =
        [(0x9d29_aee3_0c00_0000, 41), (0x9d29_ad17_1860_0000, 46), (0xffa0_0000_0000_0000, 12)];
    if !huffman {
        return PLAIN.iter().any(|prefix| value.starts_with(prefix));
    }
    let mut first = [0; 8];
    let count = value.len().min(8);
    first[..count].copy_from_slice(&value[..count]);
    let first = u64::from_be_bytes(first);
    CODED.iter().any(|(bits, count)| first >> (64 - count) == bits >> (64 - count))
}

/// A connection wrapper that rewrites the HTTP/2 `:authority` header in the bytes that are read from the connection.
pub(crate) struct Rewritten<S> {
    inner: S,
    mender: Rewriter,
    ready: Vec<u8>,
    taken: usize,
}

impl<S> Rewritten<S> {
    pub fn new(inner: S) -> Self {
        Self { inner, mender: Rewriter::new(), ready: Vec::new(), taken: 0 }
    }
}

impl<S: AsyncRead + Unpin> Rewritten<S> {
    /// Returns whether the client speaks HTTP/2, based on its first bytes, which stay buffered.
    pub async fn speaks_http2(&mut self) -> io::Result<bool> {
        while let State::Preface(seen) = self.mender.state
            && seen < PREFACE.len()
        {
            if poll_fn(|cx| self.poll_more(cx)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(!matches!(self.mender.state, State::Plain))
    }

    /// Reads more bytes from the connection into the buffer of rewritten bytes. Returns the number of bytes read, which is 0 at the end of
    /// the stream.
    fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut space = [std::mem::MaybeUninit::uninit(); READ];
        let mut read = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.inner).poll_read(cx, &mut read))?;
        self.mender.feed(read.filled(), &mut self.ready);
        Poll::Ready(Ok(read.filled().len()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Rewritten<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.taken == this.ready.len() {
            this.ready.clear();
            this.taken = 0;
            if ready!(this.poll_more(cx))? == 0 {
                return Poll::Ready(Ok(()));
            }
        }
        let count = buffer.remaining().min(this.ready.len() - this.taken);
        buffer.put_slice(&this.ready[this.taken..this.taken + count]);
        this.taken += count;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Rewritten<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

/// Passes arbitrary `data` in chunks of `size` bytes through the rewriter of the HTTP/2 `:authority` header, and returns the rewriter's
/// output.
pub(crate) fn rewrite_untrusted(data: &[u8], size: usize) -> Vec<u8> {
    let (mut mender, mut out) = (Rewriter::new(), Vec::new());
    for piece in data.chunks(size) {
        mender.feed(piece, &mut out);
    }
    // A frame whose end did not arrive is not seen by the library.
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = payload.len();
        let mut frame = vec![(length >> 16) as u8, (length >> 8) as u8, length as u8, kind, flags];
        frame.extend_from_slice(&[0, 0, 0, 1]);
        frame.extend_from_slice(payload);
        frame
    }

    /// Builds a HEADERS frame with this literal value for `:authority`.
    fn headers(huffman: bool, value: &[u8]) -> Vec<u8> {
        let mut block = vec![0x83, 0x86, 0x41];
        block.push(value.len() as u8 | if huffman { 0x80 } else { 0 });
        block.extend_from_slice(value);
        block.extend_from_slice(b"\x44\x03/a/");
        frame(HEADERS, END_HEADERS, &block)
    }

    /// Feeds `frames` to the rewriter in chunks of `size` bytes, and returns its output after the connection preface.
    fn rewritten(frames: &[Vec<u8>], size: usize) -> Vec<u8> {
        let connection = [PREFACE, &frames.concat()].concat();
        let (mut mender, mut out) = (Rewriter::new(), Vec::new());
        for piece in connection.chunks(size) {
            mender.feed(piece, &mut out);
        }
        assert!(out.starts_with(PREFACE));
        out.split_off(PREFACE.len())
    }

    #[test]
    fn authority_header_is_replaced_only_if_its_value_is_a_url() {
        // "http://127.0.0.1:2379" in Huffman's code, as Go's client sends it.
        let coded = b"\x9d\x29\xae\xe3\x0c\x22\xb2\xe0\x5c\x81\x70\x2e\x05\x70\x2a\xef\xff";
        let expect = headers(false, b"etcd");
        for size in [1, 7, 10, 4096] {
            let data = frame(0, 1, &[9; 300]);
            let found = rewritten(&[headers(true, coded), data.clone()], size);
            assert_eq!(found, [expect.clone(), data.clone()].concat());
            assert_eq!(rewritten(&[headers(false, b"https://a:1")], size), expect);
            let usual = headers(false, b"127.0.0.1:2379");
            assert_eq!(rewritten(&[usual.clone(), data.clone()], size), [usual, data].concat());
        }
    }

    #[test]
    fn http_1_request_passes_through_the_authority_rewriter_unchanged() {
        let (mut mender, mut out) = (Rewriter::new(), Vec::new());
        let request = b"POST /v3/kv/range HTTP/1.1\r\n\r\n";
        request.chunks(3).for_each(|piece| mender.feed(piece, &mut out));
        assert_eq!(out, request);
    }

    proptest! {
        /// Checks that no input makes the rewriter panic, and that its output does not depend on how the input is split into chunks.
        #[test]
        fn authority_rewriter_accepts_any_bytes_and_its_output_does_not_depend_on_the_read_size(payload in proptest::collection::vec(any::<u8>(), 0..80), flags: u8, size in 1usize..40) {
            let frames = [frame(HEADERS, flags | END_HEADERS, &payload), frame(0, 0, &payload)];
            prop_assert_eq!(rewritten(&frames, size), rewritten(&frames, 4096));
        }
    }
}
