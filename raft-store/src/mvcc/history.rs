//! Reads keys as they were at an older revision.
//!
//! The column family `current` holds the keys that have not changed since that revision. Other keys are found by walking backwards through
//! their changes, each of which names the change that it replaced. To keep that walk short, the column family `kv` has a row for every
//! deletion, and for one in every [`VERSIONS_PER_MARK`] versions of each key. This module must not know requests.

use super::engine::{EngineError, Family, Read, Step};
use super::keys::{self, Revision};
use super::range::change;
use super::record::{Change, Current, Version};
use crate::codec::DecodeError;

/// For one in this many versions of a key, the version's revision is indexed in the column family `kv`. A read of an old version starts
/// from such an index row, so it steps over fewer than this many changes of the key.
pub const VERSIONS_PER_MARK: i64 = if cfg!(test) { 3 } else { 16 };

/// The maximum number of keys whose history is prefetched at a time during a range read at a past revision. That history comes from the
/// column family `kv`, which indexes deletions and some older versions.
const MARKS_AHEAD: usize = if cfg!(test) { 2 } else { 1_000 };

/// How many older versions of a key a scan steps over one by one, before it seeks to the next key instead.
const STEPS_BEFORE_SEEK: u32 = 8;

/// Returns whether a put that gives a key this version number also writes a marker row to the column family `kv`. Such rows shorten reads
/// at past revisions.
pub fn is_marked(version: i64) -> bool {
    version % VERSIONS_PER_MARK == 0
}

/// The state of a key at a past revision.
#[derive(Debug)]
pub enum Past<'a> {
    /// The key has not changed since the requested revision. The bytes are its row in the column family `current`.
    Still(&'a [u8]),
    /// The key has changed since the past revision that a read asks for. The field is the revision of one of those later changes. The key's
    /// earlier state is found by following its history backwards from that change, which never goes past the creation of the key.
    Before(Revision),
}

/// A visitor of past states. It returns [`Step::Next`] or [`Step::NextHead`], and cannot end the scan.
pub type VisitPast<'a> = dyn FnMut(&[u8], Past<'_>) -> Result<Step, EngineError> + 'a;

/// Visits the keys in `[start, end)` that existed at `revision`, in order. An `end` of `None` means no upper bound.
pub fn scan(
    view: &dyn Read,
    start: &[u8],
    end: Option<&[u8]>,
    revision: i64,
    visit: &mut VisitPast<'_>,
) -> Result<(), EngineError> {
    // The oldest mark above the revision is the nearest.
    let nearest = |marks: &mut Vec<Mark>, mark: Mark| {
        if mark.at.main <= revision {
            return false;
        }
        marks.clear();
        marks.push(mark);
        true
    };
    let mut step = Step::Next;
    each_key(view, start, end, nearest, &mut |key, row, marks| {
        if let Some(past) = past_of(view, row, marks.first().map(|mark| mark.at), revision)? {
            step = visit(key, past)?;
        }
        Ok(step.clone())
    })
}

/// Returns the state at `revision` of a key with this `row` in the column family `current` and this nearest `mark` above that revision.
/// Returns `None` if the key did not exist then.
fn past_of<'a>(
    view: &dyn Read,
    row: Option<&'a [u8]>,
    mark: Option<Revision>,
    revision: i64,
) -> Result<Option<Past<'a>>, EngineError> {
    if let Some(row) = row {
        let (now, _) = Current::decode_head(row).map_err(EngineError::damaged(Family::Current))?;
        if now.modified.main <= revision {
            return Ok(Some(Past::Still(row)));
        }
        if now.create_revision <= revision {
            return Ok(Some(Past::Before(mark.unwrap_or(now.modified))));
        }
    }
    match mark {
        Some(mark) if lived(view, mark, revision)? => Ok(Some(Past::Before(mark))),
        _ => Ok(None),
    }
}

/// Returns whether the key that was changed at `later` already existed at the earlier `revision`. If the key was deleted and created again,
/// only the lifetime to which the change at `later` belongs counts.
fn lived(view: &dyn Read, later: Revision, revision: i64) -> Result<bool, EngineError> {
    let mut later = held(view, later)?;
    if later.deleted {
        match later.previous {
            Some(previous) if previous.main > revision => later = held(view, previous)?,
            previous => return Ok(previous.is_some()),
        }
    }
    Ok(later.create_revision <= revision)
}

/// Finds the version of a key that was current at `revision`. It starts at the key's change at `later`, and follows the links to previous
/// changes. Returns the change that wrote that version, with its revision.
pub fn before(view: &dyn Read, later: Revision, revision: i64) -> Result<(Revision, Change), EngineError> {
    let mut at = later;
    loop {
        let change = held(view, at)?;
        if at.main <= revision {
            return Ok((at, change));
        }
        at = change.previous.ok_or_else(|| EngineError::Io(format!("no change leads up to revision {at}")))?;
    }
}

/// Calls `visit` for every change that the history holds, key by key and newest first. If `visit` returns `false`, the remaining changes of
/// that key are skipped.
pub fn changes(
    view: &dyn Read,
    visit: &mut dyn FnMut(Revision, &Change) -> Result<bool, EngineError>,
) -> Result<(), EngineError> {
    let deletions = |marks: &mut Vec<Mark>, mark: Mark| {
        if mark.deleted {
            marks.push(mark);
        }
        true
    };
    each_key(view, &[], None, deletions, &mut |_, row, marks| {
        let now = row.map(Current::decode_head).transpose();
        let now = now.map_err(EngineError::damaged(Family::Current))?;
        let ends = now.map(|(now, _)| now.modified);
        for end in ends.into_iter().chain(marks.iter().map(|mark| mark.at)) {
            let mut next = Some(end);
            while let Some(at) = next {
                let change = held(view, at)?;
                if !visit(at, &change)? {
                    return Ok(Step::Next);
                }
                next = change.previous;
            }
        }
        Ok(Step::Next)
    })
}

fn held(view: &dyn Read, at: Revision) -> Result<Change, EngineError> {
    change(view, at)?.ok_or_else(|| EngineError::Io(format!("revision {at} is missing from history")))
}

/// A row of the column family `kv`. It records that a key was written or deleted at a revision, so that a read of an older revision can
/// start there instead of walking back through all later changes of the key.
#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Revision,
    deleted: bool,
}

/// A callback that receives a key, its row in the column family `current` if it has one, and its retained `Mark`s, newest first. It
/// returns [`Step::Next`] or [`Step::NextHead`].
type VisitKey<'a> = dyn FnMut(&[u8], Option<&[u8]>, &[Mark]) -> Result<Step, EngineError> + 'a;

/// Scans the keys in `[start, end)` in order, together with their `Mark`s. A mark records one version or one deletion of a key.
///
/// `keep` selects the marks. It is called with each mark of a key, newest first, until it returns false, and adds those that it needs to
/// the vector. `visit` then gets the key and that vector, if the key exists or the vector is not empty.
fn each_key(
    view: &dyn Read,
    start: &[u8],
    end: Option<&[u8]>,
    mut keep: impl FnMut(&mut Vec<Mark>, Mark) -> bool,
    visit: &mut VisitKey<'_>,
) -> Result<(), EngineError> {
    let mut from = start.to_vec();
    loop {
        let marked = marked_keys(view, &from, end, &mut keep)?;
        // The key behind the last one that was looked at.
        let upto = match marked.last() {
            Some((last, _)) if marked.len() >= MARKS_AHEAD => Some([last, &[0][..]].concat()),
            _ => None,
        };
        let until = upto.as_deref().or(end);
        let mut marked = marked.into_iter().peekable();
        view.scan(Family::Current, &from, until, &mut |key, row| {
            while let Some((dead, marks)) = marked.next_if(|(marked, _)| &marked[..] < key) {
                visit(&dead, None, &marks)?;
            }
            let here = marked.next_if(|(marked, _)| marked == key);
            let marks = here.map(|(_, marks)| marks).unwrap_or_default();
            visit(key, Some(row), &marks)
        })?;
        for (dead, marks) in marked {
            visit(&dead, None, &marks)?;
        }
        match upto {
            Some(next) => from = next,
            None => return Ok(()),
        }
    }
}

type Marked = Vec<(Vec<u8>, Vec<Mark>)>;

/// Returns the first keys in `[start, end)`, at most `MARKS_AHEAD`, for which `keep` retains at least one `Mark`, each with its retained
/// marks. A mark is a row of the column family `kv` that records a version or the deletion of a key.
fn marked_keys(
    view: &dyn Read,
    start: &[u8],
    end: Option<&[u8]>,
    keep: &mut impl FnMut(&mut Vec<Mark>, Mark) -> bool,
) -> Result<Marked, EngineError> {
    let (start, end) = (keys::escape(start), end.map(keys::escape));
    let mut found = Marked::new();
    let (mut key, mut marks) = (Vec::new(), Vec::new());
    let (mut begun, mut wanted, mut steps) = (false, true, 0);
    view.scan(Family::Kv, &start, end.as_deref(), &mut |raw, value| {
        let (escaped, main) = keys::split_version_key(raw)
            .ok_or(DecodeError("not a version key"))
            .map_err(EngineError::damaged(Family::Kv))?;
        if !begun || key != escaped {
            if !marks.is_empty() {
                found.push((keys::unescape(&key), std::mem::take(&mut marks)));
            }
            if found.len() >= MARKS_AHEAD {
                return Ok(Step::Stop);
            }
            key.clear();
            key.extend_from_slice(escaped);
            (begun, wanted, steps) = (true, true, 0);
        }
        if wanted {
            let version = Version::decode(value).map_err(EngineError::damaged(Family::Kv))?;
            let at = Revision { main, sub: version.sub };
            let deleted = version.deleted;
            wanted = keep(&mut marks, Mark { at, deleted });
            return Ok(Step::Next);
        }
        steps += 1;
        Ok(if steps < STEPS_BEFORE_SEEK { Step::Next } else { Step::Seek(keys::after_versions(escaped)) })
    })?;
    if !marks.is_empty() {
        found.push((keys::unescape(&key), marks));
    }
    Ok(found)
}
