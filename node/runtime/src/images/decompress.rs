//! Decompresses an image archive in any compression format that k3s imports. The format is detected from the first bytes, and not from the
//! file's name.

use std::io::{self, BufRead, Read, Write};

use ruzstd::decoding::StreamingDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};

/// Decompresses an image archive from `input`, if it is compressed, and writes the plain tar archive to `output`.
pub(super) fn copy(mut input: impl BufRead, output: &mut impl Write) -> io::Result<()> {
    let copy_frame: fn(&mut dyn BufRead, &mut dyn Write) -> io::Result<u64> = match input.fill_buf()? {
        [0x1f, 0x8b, ..] => |from, to| io::copy(&mut flate2::bufread::GzDecoder::new(from), to),
        [b'B', b'Z', b'h', ..] => |from, to| io::copy(&mut bzip2::bufread::BzDecoder::new(from), to),
        [0x04, 0x22, 0x4d, 0x18, ..] => |from, to| io::copy(&mut lz4_flex::frame::FrameDecoder::new(from), to),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => copy_zstd_frame,
        _ => |from, to| io::copy(from, to),
    };
    // Parallel compressors write several frames.
    while !input.fill_buf()?.is_empty() {
        copy_frame(&mut input, output)?;
    }
    output.flush()
}

fn copy_zstd_frame(input: &mut dyn BufRead, output: &mut dyn Write) -> io::Result<u64> {
    let length = match StreamingDecoder::new(&mut *input) {
        Ok(mut frame) => {
            let copied = io::copy(&mut frame, output)?;
            let stored = frame.decoder.get_checksum_from_data();
            return if stored.is_none() || stored == frame.decoder.get_calculated_checksum() {
                Ok(copied)
            } else {
                Err(io::Error::other("the zstd checksum is wrong"))
            };
        }
        Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => length,
        Err(error) => return Err(io::Error::other(error)),
    };
    io::copy(&mut input.take(length.into()), &mut io::sink())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output_of(script: &str) -> Vec<u8> {
        let output = std::process::Command::new("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        output.stdout
    }

    #[test]
    fn image_archives_compressed_with_gzip_bzip2_lz4_or_zstd_are_decompressed() {
        let plain = output_of("seq 60000");
        for program in ["cat", "gzip", "bzip2", "lz4", "zstd", "zstd --long=25", "pzstd"] {
            let packed = output_of(&format!("seq 50000 | {program}; seq 50001 60000 | {program}"));
            let mut unpacked = Vec::new();
            copy(&packed[..], &mut unpacked).expect(program);
            assert!(unpacked == plain, "{program}");
            let truncated = copy(&packed[..packed.len() / 2], &mut io::sink());
            assert_eq!(truncated.is_ok(), program == "cat", "{program}");
        }
    }
}
