//! Reads the files that flags come from, which may be streams such as `/dev/stdin`.
//!
//! A command combines its sources in several ways, but a stream gives its text only once. So the process keeps that text.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use file_util::text_file;

/// The text of each stream that was read. Only paths that the operator has named get here.
static TEXTS: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

/// Returns the text of `file`. If that is no regular file, every call returns what the first one has read.
pub fn read(file: &Path) -> io::Result<String> {
    if file.is_file() {
        return text_file::read(file);
    }
    let mut texts = TEXTS.lock().unwrap_or_else(PoisonError::into_inner);
    if !texts.contains_key(file) {
        texts.insert(file.to_owned(), text_file::read(file)?);
    }
    Ok(texts[file].clone())
}
