//! Reads the text files that users provide, as their editors and shells save them: UTF-8 or UTF-16, with or without a byte-order mark, and
//! with any line endings. Every component reads such files through this module.
//!
//! The module does not interpret the content of the files, except that `#` begins a comment in all of them.

use std::io;
use std::path::Path;

/// The reason why bytes are not text.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum DecodeError {
    #[error("this is neither UTF-8 nor UTF-16")]
    UnknownEncoding,
    #[error("this is damaged UTF-16")]
    Utf16,
    #[error("line {line} is not UTF-8")]
    Utf8 { line: usize },
}

/// Reads a text file and normalizes its line endings to LF.
///
/// # Errors
///
/// Returns any I/O error, and `InvalidData` for bytes that are not text.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?).map_err(|why| {
        let message = format!("{why}: save the file as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

/// Decodes the content of a file as [`read`] does.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    // As YAML tells them apart: without a mark, the first character is ASCII.
    let text = match bytes {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, ..] | [_, 0, 0, 0, ..] => {
            return Err(DecodeError::UnknownEncoding);
        }
        [0xFF, 0xFE, ..] | [_, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0xFE, 0xFF, ..] | [0, _, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => utf8(bytes)?,
    };
    // Files that were concatenated, as certificates are, have a mark at the start of each part.
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    Ok(text.replace('\r', "\n").replace("\n\u{feff}", "\n"))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (pairs, odd) = bytes.as_chunks();
    let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    match (text, odd) {
        (Ok(text), []) => Ok(text),
        _ => Err(DecodeError::Utf16),
    }
}

/// Decodes UTF-8. Bytes of a legacy code page are tolerated in a comment, but not in a value, because the code page would have to be
/// guessed.
fn utf8(bytes: &[u8]) -> Result<String, DecodeError> {
    for (number, line) in bytes.split(|byte| *byte == b'\n').enumerate() {
        let damaged = line.utf8_chunks().find(|chunk| !chunk.invalid().is_empty());
        if damaged.is_some_and(|chunk| !ends_in_comment(chunk.valid())) {
            return Err(DecodeError::Utf8 { line: number + 1 });
        }
    }
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

fn ends_in_comment(line: &str) -> bool {
    line.split_once('#').is_some_and(|(before, _)| {
        let is_closed = |quote| before.matches(quote).count() % 2 == 0;
        (before.is_empty() || before.ends_with([' ', '\t'])) && is_closed('"') && is_closed('\'')
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::decode;

    proptest! {
        #[test]
        fn every_encoding_and_line_ending_gives_the_same_text(text in "[a-z#][a-zä漢🙂: \n]{1,40}", mark in "\u{feff}?", end in "\r\n|\n|\r") {
            let saved = mark + &text.replace('\n', &end);
            let wide = |bytes: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(bytes).collect();
            for bytes in [saved.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
                prop_assert_eq!(decode(&bytes), Ok(text.clone()));
            }
        }
    }

    #[test]
    fn text_file_with_invalid_utf8_is_rejected_unless_the_invalid_bytes_are_in_a_comment() {
        let cases: [(&[u8], Result<&str, &str>); 7] = [
            (b"", Ok("")),
            (b"a\n\xef\xbb\xbfb", Ok("a\nb")),
            (b"# f\xfcr\na: 1 # \xe4", Ok("# f\u{fffd}r\na: 1 # \u{fffd}")),
            (b"a: 1\nb: f\xfcr", Err("line 2 is not UTF-8")),
            (b"b: \"x # \xfc\"", Err("line 1 is not UTF-8")),
            (b"\xff\xfea\0b", Err("this is damaged UTF-16")),
            (b"a\0\0\0", Err("this is neither UTF-8 nor UTF-16")),
        ];
        for (bytes, expect) in cases {
            let found = decode(bytes).map_err(|error| error.to_string());
            assert_eq!(found.as_deref().map_err(String::as_str), expect);
        }
    }
}
