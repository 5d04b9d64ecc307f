//! Checks that a text is standard padded base64, and whether it is in the form that Go's encoder would write.
//!
//! This module exists so that byte fields are checked in place, without decoding megabytes of secrets into a buffer.

/// Validates base64 text. Returns whether it contains line breaks, which Go's decoder skips and its encoder would not write. The error is
/// the position of the first invalid byte, as Go's decoder reports it.
pub(super) fn check(text: &str) -> Result<bool, usize> {
    // Without a branch for each byte, so that the compiler uses vector instructions.
    let is_digit = |byte: u8| ((byte | 0x20).wrapping_sub(b'a') < 26) | (byte.wrapping_sub(b'/') < 11) | (byte == b'+');
    let blocks = text.as_bytes().as_chunks::<64>().0.iter();
    let plain = blocks.take_while(|block| block.iter().fold(true, |all, byte| all & is_digit(*byte)));
    let skipped = plain.count() * 64;
    check_each(&text.as_bytes()[skipped..]).map_err(|at| skipped + at)
}

fn check_each(bytes: &[u8]) -> Result<bool, usize> {
    let mut breaks = false;
    let mut count = 0usize;
    let mut padding = 0usize;
    for (index, byte) in bytes.iter().enumerate() {
        match byte {
            b'\r' | b'\n' => breaks = true,
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/' if padding == 0 => count += 1,
            // Padding may only close a group that has two or three characters.
            b'=' if padding == 0 && count % 4 >= 2 => padding = 1,
            b'=' if padding == 1 && count % 4 == 2 => padding = 2,
            _ => return Err(index),
        }
    }
    if !(count + padding).is_multiple_of(4) {
        return Err(bytes.len() - (count + padding) % 4);
    }
    Ok(breaks)
}

#[cfg(test)]
mod tests {
    use super::{check, check_each};

    #[test]
    fn base64_check_reports_the_position_of_the_first_invalid_byte() {
        for (text, expect) in [
            ("", Ok(false)),
            ("YQ==", Ok(false)),
            ("YWI=", Ok(false)),
            ("YWJj", Ok(false)),
            ("YW\nJj\n", Ok(true)),
            ("YQ=", Err(0)),
            ("hello world", Err(5)),
            ("YQ==YQ==", Err(4)),
            ("=", Err(0)),
        ] {
            assert_eq!(check(text), expect, "{text:?}");
        }
    }

    #[test]
    fn blockwise_base64_check_agrees_with_the_bytewise_check() {
        for other in '\0'..='\u{ff}' {
            for before in 0..132 {
                for after in [0, 1, 2, 3, 64, 65] {
                    let text = format!("{}{other}{}", "A".repeat(before), "z".repeat(after));
                    assert_eq!(check(&text), check_each(text.as_bytes()), "{text:?}");
                }
            }
        }
    }
}
