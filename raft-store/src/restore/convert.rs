//! Converts a stopped member's data between the formats of Xebec 0.4 and 0.5 (ADR 0151). The member keeps its identity, its vote, its log
//! and its key history, so the conversion is invisible to the other members.

use std::io;
use std::path::Path;

use super::RestoreError;
use super::stopped::lock;
use crate::data_dir::DataDir;
use crate::engine::{Engine, copy_database};
use crate::log::Offline;
use crate::mvcc::auth::AuthRows;
use crate::repair::inspect;
use crate::{OpenError, limits};

/// Upgrades a stopped member's data directory to the newest format, which would otherwise happen by itself after
/// [`Options::format_delay`](crate::Options::format_delay). Returns whether anything changed.
pub fn upgrade_data(path: &Path) -> Result<bool, RestoreError> {
    let data_dir = lock(path)?;
    if data_dir.is_compact() {
        return Ok(false);
    }
    data_dir.make_compact().map_err(unwritable(path))?;
    Ok(true)
}

/// Converts a stopped member's data so that version 0.4 opens it. Returns whether anything changed. An error or a crash leaves either the
/// old data or all of the new.
///
/// It needs disk space for the log without compression, and for a second copy of the current values of 32 KiB or more.
pub fn downgrade_data(path: &Path) -> Result<bool, RestoreError> {
    let data_dir = lock(path)?;
    if !data_dir.is_compact() {
        return Ok(false);
    }
    let (found, log) = inspect(&data_dir)?;
    if let Some(cause) = found.verdict.cause() {
        return Err(damaged(&cause));
    }
    data_dir.sweep()?;
    // A copy that failed for lack of space must not keep the disk full.
    let auth = expand(&data_dir, &log).inspect_err(|_| drop(data_dir.sweep()))?;
    data_dir.adopt_expanded(&auth).map_err(unwritable(path))?;
    data_dir.sweep()?;
    Ok(true)
}

/// Writes converted copies of the state database and the log, which are to replace the current ones. In the copies, references are expanded
/// to the values that they point to, and nothing is compressed. Returns the users and roles in the state.
fn expand(data_dir: &DataDir, log: &Offline) -> Result<AuthRows, RestoreError> {
    let failed = unwritable(data_dir.path());
    let state = data_dir.next_state().map_err(&failed)?;
    copy_database(&data_dir.state(), &state).map_err(&failed)?;
    let engine = Engine::open(&state, limits::BLOCK_CACHE_BYTES)?;
    engine.expand_references().map_err(|error| match error.damage() {
        Some(_) => damaged(&error.to_string()),
        None => error.into(),
    })?;
    let auth = AuthRows::load(&engine)?;
    drop(engine);
    log.rewrite(&data_dir.next_log().map_err(&failed)?, data_dir.identity.member_id)?;
    data_dir.sync().map_err(&failed)?;
    Ok(auth)
}

fn damaged(cause: &str) -> RestoreError {
    let why = format!(
        "{cause}. Start this member, and convert its data once it is repaired. If it is the only member, restore a snapshot with \
         version 0.4"
    );
    OpenError::State(why).into()
}

fn unwritable(path: &Path) -> impl Fn(io::Error) -> RestoreError {
    |source| RestoreError::Io { path: path.to_owned(), source }
}
