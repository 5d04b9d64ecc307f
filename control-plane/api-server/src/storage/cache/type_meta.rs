//! Keeps `kind` and `apiVersion` as the first members of every cached object's JSON. A list response can then omit them from its items by
//! skipping the first bytes of each item.

use api_machinery::scan;

fn is_type_meta(name: &[u8]) -> bool {
    matches!(name, b"kind" | b"apiVersion")
}

/// Returns the byte offset of the JSON object's first member other than `kind` and `apiVersion`. Returns `None` if `kind` or `apiVersion`
/// comes after that member.
pub(super) fn end(json: &[u8]) -> Option<usize> {
    let mut members = scan::members(json).enumerate();
    let (before, (name, _)) = members.find(|(_, (name, _))| !is_type_meta(name))?;
    if before < 2 && members.any(|(_, (name, _))| is_type_meta(name)) {
        return None;
    }
    // The name is a part of `json`, behind its quote.
    Some(name.as_ptr().addr() - json.as_ptr().addr() - 1)
}

/// Returns the object's JSON with `kind` and `apiVersion` moved to the front.
pub(super) fn moved_to_front(json: &[u8]) -> Vec<u8> {
    let mut members: Vec<_> = scan::members(json).collect();
    members.sort_by_key(|(name, _)| !is_type_meta(name));
    let mut out = Vec::with_capacity(json.len());
    for (name, value) in members {
        let start: &[u8] = if out.is_empty() { b"{\"" } else { b",\"" };
        for part in [start, name, b"\":", value] {
            out.extend_from_slice(part);
        }
    }
    out.push(b'}');
    out
}
