//! Reads the buckets of a bbolt file in key order, a page at a time. Nothing in the file is trusted.
//!
//! Upstream: `vendor/go.etcd.io/bbolt`.

use std::fs::File;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use crate::Error;

const MAGIC: u64 = 0xED0C_DAED;
const VERSION: u64 = 2;
/// The size in bytes of three structures in a bbolt file: a page header, a page element and a bucket header.
const HEADER: usize = 16;
/// The size of a meta page: the header, 56 bytes of fields, and their checksum.
const META: usize = 80;
const BRANCH: u64 = 1;
const LEAF: u64 = 2;
const MAX_DEPTH: usize = 64;

/// A bbolt database as of its last transaction.
pub struct Database {
    file: File,
    page_size: u64,
    root: u64,
    pages: u64,
}

/// The little-endian number of `width` bytes at `at`.
fn number(bytes: &[u8], at: usize, width: usize) -> Option<u64> {
    let digits = bytes.get(at..at + width)?.iter().rev();
    Some(digits.fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

pub fn has_magic(file: &File) -> bool {
    let mut start = [0; HEADER + 4];
    file.read_exact_at(&mut start, 0).is_ok() && number(&start, HEADER, 4) == Some(MAGIC)
}

impl Database {
    pub fn open(file: File) -> Result<Self, Error> {
        if !has_magic(&file) {
            return Err(Error::Foreign);
        }
        let size = file.metadata()?.len();
        let require = |needed| {
            if size < needed { Err(Error::Truncated { size, needed }) } else { Ok(()) }
        };
        let meta_at = |offset: u64| {
            let mut meta = [0; META];
            require(offset + META as u64)?;
            file.read_exact_at(&mut meta, offset)?;
            Ok::<_, Error>(meta)
        };
        let field = |meta: &[u8; META], at, width| number(meta, HEADER + at, width).unwrap_or(0);
        let first = meta_at(0)?;
        let (version, page_size) = (field(&first, 4, 4), field(&first, 8, 4));
        if version != VERSION {
            return Err(Error::Newer(format!("bbolt's format {version}")));
        }
        let both = [first, meta_at(page_size)?].into_iter();
        let whole = both.filter(|meta| fnv1a(&meta[HEADER..META - 8]) == field(meta, 56, 8));
        let newest = whole.max_by_key(|meta| field(meta, 48, 8));
        let meta = newest.filter(|_| page_size >= META as u64);
        let meta = meta.ok_or(Error::Damaged("the meta pages"))?;
        let (root, pages) = (field(&meta, 16, 8), field(&meta, 40, 8));
        require(pages.saturating_mul(page_size))?;
        Ok(Self { file, page_size, root, pages })
    }

    /// Returns the size of the bbolt database in bytes, up to the end of the last page in use.
    pub fn size(&self) -> u64 {
        self.pages * self.page_size
    }

    /// Returns an iterator over the names and headers of the database's buckets.
    pub fn buckets(&self) -> Result<Rows<'_>, Error> {
        Ok(self.below(self.page(self.root)?))
    }

    /// Returns the rows of the bbolt bucket with this `header`. The page of a small bucket is stored inline, after its header.
    pub fn rows(&self, header: &Bytes) -> Result<Rows<'_>, Error> {
        match number(header, 0, 8).filter(|_| header.len() >= HEADER) {
            None => Err(Error::Damaged("a bucket")),
            Some(0) => Ok(self.below(header.slice(HEADER..))),
            Some(root) => Ok(self.below(self.page(root)?)),
        }
    }

    fn below(&self, page: Bytes) -> Rows<'_> {
        Rows { database: self, path: vec![(page, 0)], pages_left: self.pages }
    }

    /// Reads the page `id` together with its overflow pages.
    fn page(&self, id: u64) -> Result<Bytes, Error> {
        let read = |count: u64| {
            if id.saturating_add(count) > self.pages {
                return Err(Error::Damaged("a page number"));
            }
            let mut page = vec![0; (count * self.page_size) as usize];
            self.file.read_exact_at(&mut page, id * self.page_size)?;
            Ok(Bytes::from(page))
        };
        let page = read(1)?;
        match number(&page, 12, 4).filter(|_| number(&page, 0, 8) == Some(id)) {
            None => Err(Error::Damaged("a page header")),
            Some(0) => Ok(page),
            Some(overflow) => read(1 + overflow),
        }
    }
}

/// An iterator over the keys and values of a bucket. It ends after an error.
pub struct Rows<'a> {
    database: &'a Database,
    /// The pages of the bbolt B+tree from the root down to the page that is being read, each with the index of its next element.
    path: Vec<(Bytes, usize)>,
    /// The number of pages that may still be visited, which ends a traversal of pages that form a cycle.
    pages_left: u64,
}

enum Element {
    Child(u64),
    Row(Bytes, Bytes),
    End,
}

fn element(page: &Bytes, index: usize) -> Option<Element> {
    let at = HEADER * (1 + index);
    let word = |offset| Some(number(page, at + offset, 4)? as usize);
    match (number(page, 8, 2)?, (index as u64) < number(page, 10, 2)?) {
        (BRANCH | LEAF, false) => Some(Element::End),
        (BRANCH, true) => number(page, at + 8, 8).map(Element::Child),
        (LEAF, true) => {
            let key = at + word(4)?;
            let value = key + word(8)?;
            let end = value + word(12)?;
            (end <= page.len()).then(|| Element::Row(page.slice(key..value), page.slice(value..end)))
        }
        _ => None,
    }
}

impl Rows<'_> {
    fn advance(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        while let Some((page, index)) = self.path.last_mut() {
            let found = element(page, *index).ok_or(Error::Damaged("a page"))?;
            *index += 1;
            match found {
                Element::Row(key, value) => return Ok(Some((key, value))),
                Element::End => drop(self.path.pop()),
                Element::Child(_) if self.pages_left == 0 || self.path.len() > MAX_DEPTH => {
                    return Err(Error::Damaged("the tree of pages"));
                }
                Element::Child(id) => {
                    self.pages_left -= 1;
                    self.path.push((self.database.page(id)?, 0));
                }
            }
        }
        Ok(None)
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().inspect_err(|_| self.path.clear()).transpose()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const PAGE: usize = 80;

    /// Returns a bbolt file with two meta pages, a branch page, and a leaf page with the key `k` and the value `v`.
    fn sample() -> Vec<u8> {
        let meta = [0, 0, VERSION << 32 | MAGIC, PAGE as u64, 2, 0, 0, 4, 1];
        let branch = [2, 1 << 16 | BRANCH, 0, 3, 0, 0, 0, 0, 0];
        let leaf = [3, 1 << 16 | LEAF, 16 << 32, 1 << 32 | 1, 0x766b, 0, 0, 0, 0];
        let page = |words: [u64; 9]| {
            let bytes = words.map(u64::to_le_bytes).concat();
            [&bytes[..], &fnv1a(&bytes[HEADER..]).to_le_bytes()].concat()
        };
        [meta, meta, branch, leaf].map(page).concat()
    }

    fn read(bytes: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let file = tempfile::tempfile()?;
        file.write_all_at(bytes, 0)?;
        Database::open(file)?.buckets()?.collect()
    }

    #[test]
    fn bbolt_reader_detects_a_file_truncated_at_any_byte_and_pages_that_form_a_cycle() {
        let mut file = sample();
        assert_eq!(read(&file).unwrap(), [("k".into(), "v".into())]);
        for cut in HEADER + 4..file.len() {
            assert!(matches!(read(&file[..cut]), Err(Error::Truncated { .. })));
        }
        file[2 * PAGE + 24] = 2;
        assert!(matches!(read(&file), Err(Error::Damaged(_))));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn damaged_bbolt_file_causes_no_panic_or_hang(changes in prop::collection::vec((0..4 * PAGE, any::<u8>()), 1..12)) {
            let mut file = sample();
            changes.into_iter().for_each(|(at, byte)| file[at] = byte);
            prop_assert!(!matches!(read(&file), Err(Error::Io(_))));
        }
    }
}
