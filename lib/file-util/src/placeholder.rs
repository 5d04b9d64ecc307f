//! Placeholder files, which hold disk space back until they are deleted or shortened.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

/// Fills the `range` of a file that lacks blocks with random bytes, which no file system can compress. Call it after `fallocate`,
/// whose result proves nothing: ZFS reports success, and allocates no block.
pub fn fill_if_sparse(mut file: &File, range: Range<u64>) -> io::Result<()> {
    if file.metadata()?.blocks() * 512 < range.end {
        file.seek(SeekFrom::Start(range.start))?;
        io::copy(&mut File::open("/dev/urandom")?.take(range.end - range.start), &mut file)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn sparse_placeholder_file_is_filled_with_random_bytes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(65_536).unwrap();
        fill_if_sparse(file.as_file(), 4096..65_536).unwrap();
        let bytes = std::fs::read(file.path()).unwrap();
        assert_eq!(bytes.len(), 65_536);
        assert_eq!(BTreeSet::from_iter(&bytes[..4096]).len(), 1);
        assert_eq!(BTreeSet::from_iter(&bytes[4096..]).len(), 256);
    }
}
