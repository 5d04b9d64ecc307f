//! Hashes of templates that become part of names: the same template always has the same hash.

use serde::Serialize;

/// Letters and digits that cannot form words or be mistaken for one another.
const SAFE_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// Returns a hash of `value` and `collision_count`, encoded so that it is a valid label value.
pub(crate) fn computed_hash<T: Serialize>(value: &T, collision_count: Option<i32>) -> String {
    let mut hash = Fnv::new();
    // Serializing plain data into memory cannot fail.
    hash.write(&serde_json::to_vec(value).unwrap_or_default());
    if let Some(count) = collision_count {
        hash.write(&u64::try_from(count).unwrap_or(0).to_le_bytes());
    }
    safe_encode(&hash.0.to_string())
}

/// Returns a hash of `bytes` (FNV-1, 32 bit) that is valid as a label value. Upstream uses the same hash in the names of StatefulSet
/// revisions.
pub(crate) fn hash_of_bytes(bytes: &[u8]) -> String {
    let hash = bytes.iter().fold(OFFSET, |hash, byte| hash.wrapping_mul(PRIME) ^ u32::from(*byte));
    safe_encode(&hash.to_string())
}

/// Maps each byte of `text` to a character of `SAFE_ALPHABET`.
fn safe_encode(text: &str) -> String {
    text.bytes().map(|byte| SAFE_ALPHABET[usize::from(byte) % SAFE_ALPHABET.len()] as char).collect()
}

const OFFSET: u32 = 0x811c_9dc5;
const PRIME: u32 = 0x0100_0193;

/// FNV-1a, 32 bit.
struct Fnv(u32);

impl Fnv {
    fn new() -> Self {
        Self(OFFSET)
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u32::from(*byte)).wrapping_mul(PRIME);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_hashes_are_stable_and_label_safe() {
        let hash = computed_hash(&"template", None);
        assert_eq!(hash, computed_hash(&"template", None));
        assert_ne!(hash, computed_hash(&"template", Some(1)));
        assert!(hash.bytes().all(|byte| SAFE_ALPHABET.contains(&byte)), "{hash}");
        let mut fnv = Fnv::new();
        fnv.write(b"foobar");
        assert_eq!(fnv.0, 0xbf9c_f968, "the published FNV-1a test vector");
    }
}
