//! Encodes and decodes the payload of a compressed log record, which is the length of the uncompressed payload followed by one LZ4 block
//! (ADR 0151). It does no I/O.

use bytes::Bytes;
use lz4_flex::block;

use crate::codec::{DecodeError, put_u64, read_u64};

/// The greatest factor by which LZ4 can shrink its input.
const HIGHEST_RATIO: u64 = 255;

/// Appends the compressed form of `plain` to `out` if it is at least an eighth smaller than `plain`. Returns whether it was appended.
pub fn compress(plain: &[u8], out: &mut Vec<u8>) -> bool {
    let start = out.len();
    put_u64(out, plain.len() as u64);
    let at = out.len();
    out.resize(at + block::get_maximum_output_size(plain.len()), 0);
    let end = block::compress_into(plain, &mut out[at..]).map(|len| at + len);
    let end = end.ok().filter(|end| end - start <= plain.len() / 8 * 7);
    out.truncate(end.unwrap_or(start));
    end.is_some()
}

/// Splits a compressed record into the length of its uncompressed payload and the compressed block.
pub fn split(mut compressed: &[u8]) -> Result<(usize, &[u8]), DecodeError> {
    let len = read_u64(&mut compressed)?;
    if len > HIGHEST_RATIO * compressed.len() as u64 {
        return Err(DecodeError("compressed record longer than possible"));
    }
    Ok((len as usize, compressed))
}

pub fn decompress(compressed: &[u8]) -> Result<Bytes, DecodeError> {
    let (len, compressed) = split(compressed)?;
    let mut plain = vec![0; len];
    match block::decompress_into(compressed, &mut plain) {
        Ok(found) if found == len => Ok(plain.into()),
        _ => Err(DecodeError("not a compressed record")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn log_record_payload_round_trips_through_compression_or_is_left_uncompressed(runs in vec((vec(any::<u8>(), 0..40), 0..30_usize), 0..9)) {
            let plain = Vec::from_iter(runs.iter().flat_map(|(run, times)| run.repeat(*times)));
            let mut out = vec![7];
            if compress(&plain, &mut out) {
                prop_assert!(out.len() <= plain.len());
                prop_assert_eq!(decompress(&out[1..]), Ok(plain.into()));
            } else {
                prop_assert_eq!(out, [7]);
            }
        }

        #[test]
        fn decompressing_arbitrary_bytes_does_not_panic(raw: Vec<u8>) {
            let _ = decompress(&raw);
        }
    }

    #[test]
    fn maximally_compressible_payload_round_trips() {
        let (plain, mut out) = (vec![0; 16 << 20], Vec::new());
        assert!(compress(&plain, &mut out));
        assert!(decompress(&out).unwrap() == plain);
    }
}
