//! Reads the small records that a master keeps beside its store. A record that is damaged is an error, because its absence has a meaning.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;

/// Returns the record at `path`, or `None` if there is no such file. `fix` tells the operator what to do if it cannot be read.
pub(crate) fn read<T: DeserializeOwned>(path: &Path, fix: &str) -> Result<Option<T>> {
    let record = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(anyhow::Error::from).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    record.map(Some).with_context(|| format!("cannot read {} ({fix})", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_is_no_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record");
        assert_eq!(read::<u8>(&path, "a fix").unwrap(), None);
        std::fs::write(&path, "7").unwrap();
        assert_eq!(read(&path, "a fix").unwrap(), Some(7));
        std::fs::write(&path, "").unwrap();
        for unreadable in [&path, dir.path()] {
            assert!(read::<u8>(unreadable, "a fix").unwrap_err().to_string().contains("a fix"));
        }
    }
}
