//! Converts between field sets and `fieldsV1` JSON text directly, without building a `Value`.

use super::{Entry, FieldSet, PathElement};
use crate::apply::text::put_string;
use crate::scan;

impl FieldSet {
    /// Parses `fieldsV1` text like [`FieldSet::from_json`], but also returns `None` for path elements of unknown kinds.
    pub(in crate::apply) fn from_text(fields: &[u8]) -> Option<FieldSet> {
        let entries = children(fields).map(|(key, inner)| {
            let entry = Entry { member: is_member(inner), below: FieldSet::from_text(inner)? };
            Some((element(key)?, entry))
        });
        entries.collect::<Option<_>>().map(FieldSet::new)
    }

    /// Writes this field set to `out` as the same JSON that [`FieldSet::to_json`] builds. The set holds the fields nested in one parent
    /// field. If `is_member` is true, the parent field itself is in the whole set too, and the JSON gets the entry `".":{}` to show that.
    pub(in crate::apply) fn write(&self, is_member: bool, out: &mut Vec<u8>) {
        let mut before: &[u8] = if is_member { b"\".\":{}," } else { b"" };
        out.push(b'{');
        for (element, entry) in self.0.iter().filter(|(_, entry)| entry.is_there()) {
            out.extend_from_slice(std::mem::replace(&mut before, b","));
            put_string(&element.encode(), out);
            out.push(b':');
            entry.below.write(entry.member, out);
        }
        out.push(b'}');
    }

    /// Returns the number of field paths in the set, including nested ones.
    pub(in crate::apply) fn count(&self) -> usize {
        let entries = self.0.iter();
        entries.map(|(_, entry)| usize::from(entry.member) + entry.below.count()).sum()
    }

    /// Returns how many members of this set are also in the field set that is encoded as JSON in `fields`.
    pub(in crate::apply) fn count_in(&self, fields: &[u8]) -> usize {
        let common = children(fields).filter_map(|(key, inner)| {
            let entry = self.get(&element(key)?)?;
            Some(usize::from(entry.member && is_member(inner)) + entry.below.count_in(inner))
        });
        common.take(self.0.len()).sum()
    }
}

fn children(fields: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    scan::members(fields).filter(|(key, _)| *key != b".")
}

fn is_member(below: &[u8]) -> bool {
    let mut keys = scan::members(below).map(|(key, _)| key).peekable();
    keys.peek().is_none() || keys.any(|key| key == b".")
}

fn element(key: &[u8]) -> Option<PathElement> {
    if !key.contains(&b'\\') {
        return PathElement::decode(std::str::from_utf8(key).ok()?).ok()?;
    }
    PathElement::decode(&scan::text(&[b"\"", key, b"\""].concat())?).ok()?
}
