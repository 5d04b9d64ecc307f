//! Says why a start or a command is refused, and what the operator can do.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::{JOINED, LEFT_OUT};
use crate::data_dir::DATA_DIR;

#[derive(Debug, thiserror::Error)]
pub struct Rejection {
    pub(crate) server: PathBuf,
    pub(crate) reason: Reason,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    JoinNeedsToken,
    TokenNeedsJoin,
    InterruptedJoin,
    DamagedJoin(String),
    LostStore,
    LostStoreWithPeers,
    LeftOut { api: String },
    SecondReset { api: String },
    DamagedNotice(String),
    NoPurpose,
    NoBackup,
    OriginalHasQuorum { peer_urls: Vec<String> },
    ResetBesideQuorum,
    CopyAtMastersAddress(IpAddr),
    CopyOnMaster,
    PromotionWithPeers,
    OriginalResponds(String),
}

/// Returns the command line of `xebec cluster COMMAND` for the master in `server`.
pub(crate) fn command_line(server: &Path, command: &str) -> String {
    match server.parent().filter(|dir| *dir != Path::new(DATA_DIR)) {
        Some(dir) => format!("xebec cluster {command} --data-dir {}", dir.display()),
        None => format!("xebec cluster {command}"),
    }
}

/// Returns the two ways to run the command line `restore`, with what each does.
pub fn purpose_commands(restore: &str) -> String {
    format!(
        "To replace the cluster, which stops its other masters:\n  {restore} --replace\nTo test the backup on another machine, which \
         leaves the cluster alone:\n  {restore} --test-copy"
    )
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const AFRESH: &str = "which by default has your snapshots";
        const RESTORE: &str = "`xebec cluster restore SNAPSHOT --replace` (docs/disaster-recovery.md)";
        let server = self.server.display();
        let [rejoin, restore, promote] = ["rejoin", "restore", "promote"].map(|name| command_line(&self.server, name));
        let one_master = format!(
            "run `xebec member remove` for it on another master, and `{rejoin} --join https://MASTER:6443` here"
        );
        #[rustfmt::skip]
        let text = match &self.reason {
            Reason::JoinNeedsToken =>
                "--join needs --token: create one with `xebec token create --role server` on a master".to_owned(),
            Reason::TokenNeedsJoin => "--token needs --join: add --join https://MASTER:6443".to_owned(),
            Reason::InterruptedJoin =>
                format!("this master's join was interrupted: pass --join and --token again, or remove {server}"),
            Reason::DamagedJoin(cause) => format!("{server}/{JOINED} is damaged ({cause}): delete it"),
            Reason::LostStore => format!(
                "{server}/store/store.json is missing, but this master has served a cluster. Mount the datastore's disk or put its \
                 files back, or run {RESTORE}. To create a new cluster instead, remove {server}, {AFRESH}"),
            Reason::LostStoreWithPeers => format!(
                "{server}/store/store.json is missing, but this master's cluster has other members. To replace this master, \
                 {one_master}. If no other master serves, run {RESTORE}. To create a new cluster instead, remove {server}, {AFRESH}"),
            Reason::LeftOut { api } => format!(
                "the cluster was restored or reset without this master, and now runs at {api}. This master's data are outdated, so \
                 it does not serve. To make it a master again, run `{rejoin}` on this machine"),
            Reason::SecondReset { api } => format!(
                "the cluster was restored or reset already, and runs at {api}: run `{rejoin}` here. If that cluster is lost too, \
                 delete {server}/{LEFT_OUT} and try again"),
            Reason::DamagedNotice(cause) => format!(
                "cannot read {server}/{LEFT_OUT}, which says that the cluster was restored or reset without this master ({cause}): \
                 run `{rejoin} --join https://MASTER:6443` here. If that cluster is lost too, delete the file"),
            Reason::NoPurpose => format!("the datastore was restored, and nobody has said what for.\n{}", purpose_commands(&restore)),
            Reason::NoBackup => "specify a FILE, or --to-time: this master's datastore awaits no decision".to_owned(),
            Reason::OriginalHasQuorum { peer_urls } => format!(
                "--replace is refused, because the cluster has a quorum at {}: it would lose every write since the backup. To replace \
                 only this master, {one_master}; a new machine joins with `xebec install server --join`. To take the whole cluster \
                 back to the backup, first stop the other masters (`systemctl stop xebec-server`) and a witness, and restore again. \
                 A master that was only stopped can be started instead, and restored when it is ready",
                peer_urls.join(", ")),
            Reason::ResetBesideQuorum => format!(
                "this master was not ready, but its cluster has a quorum. A reset would stop the other masters, and lose their \
                 newer writes. Start this master, or {one_master}. To reset anyway, run `xebec cluster reset --accept-data-loss`"),
            Reason::CopyAtMastersAddress(address) => format!(
                "a test copy cannot run here, because {address} is the address of a master of the original: use a machine with \
                 another address. If the original is lost, restore with --replace, or, if this master is a copy already, run \
                 `{promote}`"),
            Reason::CopyOnMaster =>
                "a test copy would take the place of this master or node: use a machine that is neither, or an empty --data-dir. If the \
                 original is lost, restore with --replace, or run `xebec cluster promote` on an existing copy".to_owned(),
            Reason::PromotionWithPeers =>
                "this copy has several masters: promote it on one that is ready, or first run `xebec cluster reset` here".to_owned(),
            Reason::OriginalResponds(url) => format!("a member of the original cluster still responds at {url}: stop it first"),
        };
        f.write_str(&text)
    }
}
