//! Takes a master from its directory to the point at which its store can open, by the plan for a start.

use std::fs::File;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use file_util::atomic_file;
use health::Health;
use raft_store::Bootstrap;
use tokio::task::spawn_blocking;

use crate::directory::{Command, MasterDirectory, Next, RESTORING, Reason, Rejection, StartFlags, Work, command_line};
use crate::join_token::Token;
use crate::member::Member;
use crate::reset::Survey;
use crate::settings::LastStart;
use crate::{Options, join, keys, rejoin};

const POLL: Duration = Duration::from_millis(500);

pub enum Begun {
    /// The store can open, and bootstraps in this way.
    Open(Bootstrap),
    /// The master must [`await_purpose`], for this reason.
    Waiting(Rejection),
}

/// Prepares the master's directory, and joins the cluster if necessary. `may_join` fails if the master could not serve after a join.
pub async fn begin(
    options: &Options,
    member: &Member<'_>,
    has_address: fn(IpAddr) -> bool,
    may_join: impl Fn() -> Result<()>,
) -> Result<Begun> {
    let server = options.data_dir.join("server");
    let token = Token::from_flag(options.token.as_deref()).context("--token");
    let (folder, url, given) = (server.clone(), options.join.clone(), token.as_ref().ok().cloned().flatten());
    let (directory, plan) = spawn_blocking(move || {
        let directory = MasterDirectory::read_stopped(&folder)?;
        let command = Command::Start(StartFlags { join: url.as_deref(), token: given.as_ref() });
        let keys = if directory.replacement().is_some() { keys::bundle_on(&folder)? } else { keys::Bundle::default() };
        let planned = Survey::and_plan(&directory, command, &keys, has_address);
        anyhow::Ok((directory, planned.map(|(plan, _)| plan)))
    })
    .await??;
    // A rejoin has a token of its own.
    let token = if directory.rejoin.exists() { None } else { token? };
    if let Some(Token::Generated(token)) = &token {
        join::check_cluster(&server, token)?;
    }
    let plan = plan?;
    match plan.next {
        Next::Rejoin => {
            may_join()?;
            rejoin::carry_out(options, &directory, member).await.map(Begun::Open)
        }
        Next::Join(first, token) => {
            may_join()?;
            LastStart::Joined.write(&server)?;
            let bootstrap = join::join(options, &first, &token, &server, &server, member).await?;
            keys::Decision::complete(&server).map(|()| Begun::Open(bootstrap))
        }
        Next::Open(Bootstrap::Alone) if !directory.store.exists() => Ok(Begun::Open(Bootstrap::Alone)),
        Next::Open(bootstrap) => {
            let own = member.to_store_member();
            let prepare = move || {
                keys::prepare_start(&server, token.as_ref())?;
                Work::in_place(&server, own).perform(&plan.steps)
            };
            spawn_blocking(prepare).await?.map(|_| Begun::Open(bootstrap))
        }
        Next::AwaitPurpose(reason) => {
            Work::in_place(&server, member.to_store_member()).perform(&plan.steps)?;
            Ok(Begun::Waiting(Rejection { server, reason }))
        }
        Next::Exit => unreachable!("no start is planned to exit"),
    }
}

/// Waits until a command has changed the directory of a master whose store was restored for no stated purpose. That command needs the
/// data directory's `lock`, which is released.
pub async fn await_purpose(reason: &Rejection, health: &Health, lock: File) {
    let server = &reason.server;
    let cause = match reason.reason {
        Reason::NoPurpose => "its datastore was restored, and nobody has said what for".to_owned(),
        _ => reason.to_string(),
    };
    let restore = command_line(server, "restore");
    health.check("restored-store", "").fail_with_fix(
        format_args!("this master waits: {cause}"),
        format_args!(
            "to replace a cluster that has no quorum, run `{restore} --replace`; to test the backup, run `{restore} --test-copy`. A new \
             machine needs the server token as --token"
        ),
    );
    let read = || {
        let directory = MasterDirectory::read(server);
        (directory.store, directory.restoring, directory.rejoin)
    };
    let before = read();
    drop(lock);
    while read() == before {
        health::tick(POLL).await;
    }
}

/// Records that a restored master has had a quorum, so that later starts no longer ask the former masters.
pub fn complete_restore(server: &Path) -> Result<()> {
    Ok(atomic_file::remove(&server.join(RESTORING))?)
}
