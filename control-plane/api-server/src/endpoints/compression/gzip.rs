//! A gzip stream that compresses only those parts of its input that compression makes smaller.
//!
//! Helm's release Secrets and images in ConfigMaps are already compressed. Deflate is slowest on such data, and saves the least. So if a
//! block does not shrink by a quarter, the following blocks are written uncompressed (RFC 1951, 3.2.4), and their number grows with each
//! further failed attempt. Uncompressed blocks bypass the encoder and its window, so this module writes the gzip framing itself (RFC 1952).

use std::io;

use bytes::Bytes;
use flate2::Crc;
use zlib_rs::{Deflate, DeflateFlush};

use crate::endpoints::body::Pieces;

/// The gzip header: the deflate method, no file name or time, and an unknown operating system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// The compression level. It is the fastest one, as upstream.
const LEVEL: i32 = 1;
const WINDOW_BITS: u8 = 15;
/// The size in bytes of the blocks in which the input is compressed. It is small, so that little time is wasted on a block that turns out
/// to be incompressible.
const BLOCK_BYTES: usize = 16 << 10;
/// The maximum number of blocks that are stored uncompressed before compression is tried again.
const MOST_STORED_BLOCKS: usize = 256;
/// The minimum size in bytes of the pieces in which the compressed output is sent.
const PIECE_BYTES: usize = 48 << 10;
/// The minimum size in bytes of a chunk of a streamed response for it to be compressed. Each chunk needs a new encoder, which is not
/// worthwhile for smaller chunks. Most single watch events are smaller.
const SMALLEST_CHUNK_BYTES: usize = 16 << 10;

pub struct Gzip {
    source: Pieces,
    /// The bytes of the latest chunk of the uncompressed body `source` that have not been passed to the compressor yet.
    unread: Bytes,
    block: Vec<u8>,
    /// The output buffer, or `None` after the last chunk was returned.
    output: Option<Vec<u8>>,
    checksum: Crc,
    /// The deflate encoder. It is reset before an uncompressed (stored) block is written, because its back references would be wrong across
    /// such a block.
    encoder: Deflate,
    blocks_to_store: usize,
    backoff: usize,
}

impl Gzip {
    pub fn new(source: Pieces) -> Self {
        Self {
            source,
            unread: Bytes::new(),
            block: Vec::with_capacity(BLOCK_BYTES),
            output: Some(HEADER.to_vec()),
            checksum: Crc::new(),
            encoder: Deflate::new(LEVEL, false, WINDOW_BITS),
            blocks_to_store: 0,
            backoff: 0,
        }
    }

    fn piece(&mut self, mut output: Vec<u8>) -> io::Result<Bytes> {
        while output.len() < PIECE_BYTES {
            self.read_block()?;
            if self.blocks_to_store > 0 {
                self.blocks_to_store -= 1;
                store(&self.block, false, &mut output);
            } else if !self.block.is_empty() {
                self.deflate(&mut output)?;
            }
            if self.block.len() < BLOCK_BYTES {
                finish(&self.checksum, &mut output);
                return Ok(output.into());
            }
        }
        self.output = Some(Vec::with_capacity(PIECE_BYTES + 2 * BLOCK_BYTES));
        Ok(output.into())
    }

    /// Reads the next block from the source. Every block but the last has the full size.
    fn read_block(&mut self) -> io::Result<()> {
        self.block.clear();
        while self.block.len() < BLOCK_BYTES {
            if self.unread.is_empty() {
                let Some(piece) = self.source.next() else {
                    break;
                };
                self.unread = piece?;
            }
            let length = self.unread.len().min(BLOCK_BYTES - self.block.len());
            self.block.extend_from_slice(&self.unread.split_to(length));
        }
        self.checksum.update(&self.block);
        Ok(())
    }

    fn deflate(&mut self, output: &mut Vec<u8>) -> io::Result<()> {
        let start = output.len();
        // At this level a byte takes at most nine bits.
        output.resize(start + 2 * BLOCK_BYTES, 0);
        let (read, written) = (self.encoder.total_in(), self.encoder.total_out());
        // A flush ends at a byte boundary, where a block of any kind can follow.
        let status = self.encoder.compress(&self.block, &mut output[start..], DeflateFlush::SyncFlush);
        if status.is_err() || self.encoder.total_in() - read != self.block.len() as u64 {
            return Err(io::Error::other("failed to compress the response"));
        }
        let length = (self.encoder.total_out() - written) as usize;
        output.truncate(start + length);
        if length <= self.block.len() / 4 * 3 {
            self.backoff = 0;
        } else {
            self.encoder.reset();
            self.backoff = (self.backoff.max(1) * 4).min(MOST_STORED_BLOCKS);
            self.blocks_to_store = self.backoff;
        }
        Ok(())
    }
}

/// A gzip stream of chunks that a client must be able to read as soon as they arrive, such as the events of a watch.
///
/// Each chunk is compressed by itself, so that an idle stream holds no encoder.
#[derive(Default)]
pub struct ChunkedGzip {
    has_begun: bool,
    checksum: Crc,
}

impl ChunkedGzip {
    pub fn chunk(&mut self, chunk: &[u8]) -> Bytes {
        let mut output = self.output();
        self.checksum.update(chunk);
        if chunk.len() < SMALLEST_CHUNK_BYTES || !deflate_alone(chunk, &mut output) {
            for block in chunk.chunks(BLOCK_BYTES) {
                store(block, false, &mut output);
            }
            // Go's decoder hands out what it has only at an empty block.
            store(&[], false, &mut output);
        }
        output.into()
    }

    pub fn end(mut self) -> Bytes {
        let mut output = self.output();
        finish(&self.checksum, &mut output);
        output.into()
    }

    fn output(&mut self) -> Vec<u8> {
        let has_begun = std::mem::replace(&mut self.has_begun, true);
        if has_begun { Vec::new() } else { HEADER.to_vec() }
    }
}

/// Appends `chunk` to `output`, compressed by a new encoder and followed by an empty deflate block. Returns `false`, and appends nothing,
/// if compression does not make the chunk smaller.
fn deflate_alone(chunk: &[u8], output: &mut Vec<u8>) -> bool {
    let (start, mut encoder) = (output.len(), Deflate::new(LEVEL, false, WINDOW_BITS));
    output.resize(start + chunk.len(), 0);
    let status = encoder.compress(chunk, &mut output[start..], DeflateFlush::SyncFlush);
    let length = encoder.total_out() as usize;
    let has_shrunk = status.is_ok() && encoder.total_in() == chunk.len() as u64 && length < chunk.len();
    output.truncate(if has_shrunk { start + length } else { start });
    has_shrunk
}

/// Appends the last block and the gzip trailer.
fn finish(checksum: &Crc, output: &mut Vec<u8>) {
    store(&[], true, output);
    output.extend(checksum.sum().to_le_bytes());
    output.extend(checksum.amount().to_le_bytes());
}

fn store(block: &[u8], is_last: bool, output: &mut Vec<u8>) {
    let length = block.len() as u16;
    output.push(is_last.into());
    output.extend(length.to_le_bytes());
    output.extend((!length).to_le_bytes());
    output.extend_from_slice(block);
}

impl Iterator for Gzip {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        let output = self.output.take()?;
        Some(self.piece(output))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use proptest::prelude::*;

    use super::*;

    /// Generates `length` random bytes with `bits` bits of entropy each.
    fn noise(length: usize, bits: u8) -> Vec<u8> {
        let mut state = length as u64;
        let next = |_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            ((state >> 56) >> (8 - bits)) as u8
        };
        (0..length).map(next).collect()
    }

    fn gzip(pieces: Vec<Vec<u8>>) -> Vec<u8> {
        let source = pieces.into_iter().map(|piece| Ok(piece.into()));
        Gzip::new(Box::new(source)).flat_map(Result::unwrap).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        #[test]
        fn gzip_round_trips_any_mix_of_compressible_and_incompressible_data(
            parts in prop::collection::vec((prop_oneof![0..3usize, Just(BLOCK_BYTES), 0..3 * BLOCK_BYTES], 0..=8u8), 0..8)
        ) {
            let pieces: Vec<_> = parts.into_iter().map(|(length, bits)| noise(length, bits)).collect();
            let (plain, mut decoded) = (pieces.concat(), Vec::new());
            flate2::read::GzDecoder::new(&gzip(pieces)[..]).read_to_end(&mut decoded).unwrap();
            prop_assert!(decoded == plain);
        }
    }

    #[test]
    fn incompressible_data_is_left_uncompressed_and_compression_resumes_after_it() {
        let dense = noise(40 * BLOCK_BYTES, 6);
        assert!(gzip(vec![dense.clone()]).len() > 38 * BLOCK_BYTES);
        assert!(gzip(vec![dense, noise(200 * BLOCK_BYTES, 0)]).len() < 100 * BLOCK_BYTES);
    }

    #[test]
    fn gzip_stream_ends_without_a_trailer_when_its_source_fails() {
        let source = [Ok("text".into()), Err(io::Error::other("failed"))];
        let mut gzip = Gzip::new(Box::new(source.into_iter()));
        assert!(gzip.next().unwrap().is_err());
        assert!(gzip.next().is_none());
    }

    #[test]
    fn each_chunk_of_a_gzip_stream_can_be_decompressed_before_the_next_is_sent() {
        use std::io::Write;

        let (mut gzip, mut sent) = (ChunkedGzip::default(), Vec::new());
        let mut reader = flate2::write::GzDecoder::new(Vec::new());
        for (length, bits, shrinks) in [(10, 1, false), (100_000, 1, true), (100_000, 8, false), (40_000, 1, true)] {
            let chunk = noise(length, bits);
            let compressed = gzip.chunk(&chunk);
            assert_eq!(compressed.len() < length, shrinks, "{length}");
            assert!(compressed.ends_with(&[0, 0, 0xff, 0xff]));
            reader.write_all(&compressed).expect("gzip");
            reader.flush().expect("gzip");
            sent.extend(chunk);
            assert!(*reader.get_ref() == sent, "{length}");
        }
        reader.write_all(&gzip.end()).expect("gzip");
        assert!(reader.finish().expect("the checksum is right") == sent);
    }
}
