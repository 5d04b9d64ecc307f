//! Keeps a master from returning to an earlier build in the middle of a rotation of the root key or the server token, which that build may
//! be unable to finish.

use std::path::Path;

use anyhow::{Result, ensure};
use machine::service::Service;

use super::Options;
use super::change::Change;
use super::remote::Remote;

pub const UNFINISHED: &str = "a rotation of the root key or the server token is unfinished: run `xebec secrets-encrypt rotate-root-key` \
                              or `xebec token rotate-server` again to completion, or add --force";

/// Returns whether the machine is a master that is known to have `DATA_DIR/server/key-rotation`. One that cannot be asked counts as not
/// having it, because a rollback needs no healthy cluster. `data_dir` is the master's data directory, if the caller knows it.
pub async fn is_unfinished(remote: Remote<'_>, data_dir: Option<&Path>) -> bool {
    let step = ["key-rotation", data_dir.and_then(Path::to_str).unwrap_or_default()];
    remote.machine.service == Service::SERVER && remote.lines(&step).await.is_ok_and(|files| !files.is_empty())
}

/// Rejects `change` if it is a rollback or a downgrade of a master whose rotation is unfinished.
pub async fn check(change: &Change<'_>, args: &Options, data_dir: Option<&Path>) -> Result<()> {
    let goes_back = change.is_downgrade() || args.rollback && change.from != change.to;
    let is_refused = goes_back && !args.force && is_unfinished(change.remote, data_dir).await;
    ensure!(!is_refused, "{}: {UNFINISHED}", change.remote.machine.name);
    Ok(())
}
