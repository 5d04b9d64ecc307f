//! Lets a master with outdated data rejoin its cluster. `xebec cluster rejoin` only stores a request. The master executes it the next time
//! that it starts, because only then are its name and address known. The old data is moved aside once the cluster has accepted the join.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use file_util::atomic_file;
use serde::{Deserialize, Serialize};

use super::join::{self, Joined};
use super::member::Member;
use super::reset::STORE;
use super::staging::{self, Staging};
use super::{fencing, keys};
use crate::Options;
use crate::data_dir::DATA_DIR;
use crate::join_token::JoinToken;
use crate::settings::LastStart;

/// The file in `DATA_DIR/server` that stores the rejoin request.
pub const FILE: &str = "rejoin.json";

#[derive(Serialize, Deserialize)]
struct Request {
    url: String,
    token: String,
}

/// Returns the command line with which an operator rejoins this master.
pub fn command(server: &Path) -> String {
    match server.parent().filter(|dir| *dir != Path::new(DATA_DIR)) {
        Some(dir) => format!("xebec cluster rejoin --data-dir {}", dir.display()),
        None => "xebec cluster rejoin".to_owned(),
    }
}

/// Records in the master's directory `server` that its next start must join the cluster of the master at `url`, using `token`.
pub fn request(server: &Path, url: &str, token: &JoinToken) -> Result<()> {
    staging::finish(server)?;
    let request = serde_json::to_vec(&Request { url: url.to_owned(), token: token.to_string() })?;
    Ok(atomic_file::write_private(&server.join(FILE), request)?)
}

/// Returns whether the next start of the master in `server` rejoins its cluster.
pub fn is_requested(server: &Path) -> bool {
    server.join(FILE).exists()
}

pub fn cancel(server: &Path) -> Result<()> {
    Ok(atomic_file::remove(&server.join(FILE))?)
}

/// Executes the stored rejoin request, if there is one. A request that fails is discarded, and the master's data stays unchanged.
pub async fn carry_out(options: &Options, server: &Path, member: &Member<'_>) -> Result<Option<Joined>> {
    let request = match std::fs::read(server.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let joined = async {
        let Request { url, token } = serde_json::from_slice(&request)?;
        let staging = Staging::begin(server)?;
        let joined = join::join(options, &url, &token.parse()?, server, &staging.path(), member).await?;
        LastStart::Joined.write(&staging.path())?;
        anyhow::Ok((staging, joined))
    };
    let joined = joined.await.or_else(|error| cancel(server).and(Err(error)));
    let (staging, joined) = joined.context("this master did not rejoin, and its data is unchanged")?;
    if let Some(aside) = staging.commit(&[STORE, fencing::FILE, keys::rotation::FILE, FILE])? {
        tracing::info!(folder = %aside.display(), "moved this master's old data aside");
    }
    keys::Decision::complete(server)?;
    Ok(Some(joined))
}
