//! Lets a master with outdated data rejoin its cluster. `xebec cluster rejoin` only stores a request, which the master carries out the next
//! time that it starts. The old data is moved aside once the cluster has accepted the join.

use std::path::Path;

use anyhow::{Context, Result};
use file_util::atomic_file;
use raft_store::Bootstrap;

use crate::directory::{COPY, Command, LEFT_OUT, MasterDirectory, REJOIN, RESTORING, RejoinRequest, STORE, Work};
use crate::join_token::JoinToken;
use crate::member::Member;
use crate::reset::Survey;
use crate::settings::LastStart;
use crate::staging::Staging;
use crate::{Options, join, keys};

/// Records in the master's directory `server` that its next start must join the cluster of the master at `url`, using `token`.
pub fn request(server: &Path, url: &str, token: &JoinToken) -> Result<()> {
    let directory = MasterDirectory::read_stopped(server)?;
    let request = RejoinRequest { url: url.to_owned(), token: token.to_string() };
    let (plan, _) = Survey::and_plan(&directory, Command::Rejoin(&request), &keys::Bundle::default(), |_| false)?;
    Work::in_place(server, Default::default()).perform(&plan.steps).map(drop)
}

/// Carries out the stored request. One that fails is discarded, and the master's data stays unchanged.
pub async fn carry_out(options: &Options, directory: &MasterDirectory, member: &Member<'_>) -> Result<Bootstrap> {
    let server = &directory.path;
    let joined = async {
        let RejoinRequest { url, token } = directory.rejoin.present().context("the request is damaged")?;
        let staging = Staging::begin(server)?;
        let bootstrap = join::join(options, url, &token.parse()?, server, &staging.path(), member).await?;
        LastStart::Joined.write(&staging.path())?;
        anyhow::Ok((staging, bootstrap))
    };
    let joined = joined.await;
    if joined.is_err() {
        atomic_file::remove(&server.join(REJOIN))?;
    }
    let (staging, bootstrap) = joined.context("this master did not rejoin, and its data is unchanged")?;
    if let Some(aside) = staging.commit(&[STORE, LEFT_OUT, keys::rotation::FILE, RESTORING, COPY, REJOIN])? {
        tracing::info!(folder = %aside.display(), "moved this master's old data aside");
    }
    keys::Decision::complete(server)?;
    Ok(bootstrap)
}
