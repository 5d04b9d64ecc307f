//! Keeps a master from returning to an earlier build while its directory has a record that this build would not honour.

use std::path::Path;

use anyhow::{Result, bail};
use machine::service::Service;
use masters::version::Version;

use super::Options;
use super::change::Change;
use super::remote::Remote;

/// The first version whose restores have a purpose.
const PURPOSE_SINCE: Version = Version::new(0, 8, 0);

/// Returns what keeps the machine from going back to the version `to`. A master that cannot be asked has no obstacle, because a rollback
/// needs no healthy cluster. `data_dir` is the master's data directory, if the caller knows it.
pub async fn obstacle(remote: Remote<'_>, to: &Version, data_dir: Option<&Path>) -> Option<&'static str> {
    if remote.machine.service != Service::SERVER {
        return None;
    }
    let files = remote.lines(&["records", data_dir.and_then(Path::to_str).unwrap_or_default()]).await.ok()?;
    files.iter().find_map(|file| match file.rsplit('/').next()? {
        "key-rotation" => Some(
            "a rotation of the root key or the server token is unfinished: run `xebec secrets-encrypt rotate-root-key` or \
             `xebec token rotate-server` again to completion, or add --force",
        ),
        "restoring.json" if *to < PURPOSE_SINCE => {
            Some("a restore is unfinished: let the master start, or add --force and restore again with the older version")
        }
        "copy" if *to < PURPOSE_SINCE => Some(
            "this is a test copy, which the older version serves at the original's port: promote it, or make sure that no node or \
             load balancer of the original reaches it, and add --force",
        ),
        _ => None,
    })
}

/// Rejects `change` if it is a rollback or a downgrade of a master that has an obstacle.
pub async fn check(change: &Change<'_>, args: &Options, data_dir: Option<&Path>) -> Result<()> {
    let goes_back = change.is_downgrade() || args.rollback && change.from != change.to;
    if goes_back
        && !args.force
        && let Some(obstacle) = obstacle(change.remote, &change.to.version, data_dir).await
    {
        bail!("{}: {obstacle}", change.remote.machine.name);
    }
    Ok(())
}
