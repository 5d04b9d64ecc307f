//! Fuzz targets for every decoder that reads from the network or the disk. On arbitrary bytes, no decoder may panic, loop or allocate
//! memory beyond the size of its input. There is one target per decoder. A test runs each briefly, and `examples/fuzz_decoders.rs` does
//! long runs.
//!
//! The etcd API layer, which faces clients, has its own table of targets in the same form.

mod cost;
mod disk;
mod feed;
mod files;
mod peers;

pub use crate::mvcc::validate::txn as validate_txn;
pub use feed::{check, command};

/// A fuzz target: one decoder, with its sample inputs.
#[derive(Debug)]
pub struct Target {
    pub name: &'static str,
    /// Returns well-formed inputs, which the decoder must accept and from which the fuzzer derives mutated inputs.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// The decoder that is fuzzed. It returns whether it accepted the bytes. A decoded value must survive a round trip through its
    /// encoding.
    pub decode: fn(&[u8]) -> bool,
    /// The number of inputs that the short fuzz run in the tests feeds to this target.
    pub inputs: u64,
}

impl Target {
    pub const fn new(name: &'static str, samples: fn() -> Vec<Vec<u8>>, decode: fn(&[u8]) -> bool) -> Self {
        Self { name, samples, decode, inputs: 4000 }
    }

    /// Returns this fuzz target with fewer inputs for the short fuzz run that the tests make. It is meant for slow decoders that work on
    /// files.
    const fn slow(self) -> Self {
        Self { inputs: 150, ..self }
    }
}

/// Returns the fuzz targets for all decoders of the store.
pub fn targets() -> Vec<&'static Target> {
    let tables = [peers::TARGETS, disk::TARGETS, files::TARGETS];
    tables.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn decoders_never_panic_hang_or_overallocate_on_arbitrary_bytes() {
        super::check(&super::targets());
    }
}
