//! The flags of `xebec snapshot`, named as those of etcdctl and etcdutl, and of scheduled snapshots, named as k3s'.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use control_plane::Schedule;
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Snapshots that a master takes by itself.
#[derive(Args, Debug, Clone)]
pub struct ScheduleArgs {
    /// When this master saves a snapshot, in the machine's time zone: five fields of cron, `@daily`, or `@every 6h`.
    #[arg(long, value_name = "SCHEDULE", default_value = "0 */12 * * *", value_parser = schedule)]
    pub etcd_snapshot_schedule_cron: Schedule,
    /// Where it saves them [default: server/snapshots in the data directory].
    #[arg(long, value_name = "DIR")]
    pub etcd_snapshot_dir: Option<PathBuf>,
    /// How many of them it keeps; 0 keeps all.
    #[arg(long, value_name = "NUMBER", default_value_t = 5)]
    pub etcd_snapshot_retention: usize,
    /// Save no scheduled snapshots.
    #[arg(long)]
    pub etcd_disable_snapshots: bool,
}

fn schedule(text: &str) -> anyhow::Result<Schedule> {
    let schedule = Schedule::parse(text.trim(), TimeZone::try_system().unwrap_or(TimeZone::UTC))?;
    anyhow::ensure!(
        schedule.after(Timestamp::now()).is_some(),
        "that time never comes"
    );
    Ok(schedule)
}

/// Backups of the datastore.
#[derive(Args, Debug, Clone)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    pub command: SnapshotCommand,
}

#[derive(Subcommand, Debug, Clone)]
pub enum SnapshotCommand {
    /// Save the state of the master on this machine, or of the member at --endpoints, to a file. The store goes on meanwhile.
    Save(SaveArgs),
    /// Check a snapshot file and show what is in it.
    Status(FileStatusArgs),
    /// Make the data directory of a member of a new cluster from a snapshot file, as etcdutl does.
    ///
    /// For a master, use `xebec cluster restore`.
    ///
    /// Each member of the new cluster restores the same file with the same --initial-cluster and
    /// --initial-cluster-token. Cluster and members get new ids: members of the old cluster cannot join.
    Restore(RestoreArgs),
}

#[derive(Args, Debug, Clone)]
pub struct SaveArgs {
    /// Where to; replaced if it is there already [default: on-demand-TIME.snapshot in the master's folder of snapshots].
    pub file: Option<PathBuf>,
    /// Data directory of the master to save from [default: the installed service's, or /var/lib/xebec].
    #[arg(long, value_name = "DIR", conflicts_with_all = ["endpoints", "cacert", "cert"])]
    pub data_dir: Option<PathBuf>,
    /// The member to save from: exactly one [default: the master on this machine, or http://127.0.0.1:2379].
    #[arg(long, value_name = "URL", requires = "file")]
    pub endpoints: Option<String>,
    /// CA of the member's certificate.
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Certificate to show to it.
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Its key.
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
}

#[derive(Args, Debug, Clone)]
pub struct FileStatusArgs {
    pub file: PathBuf,
    /// How it is shown.
    #[arg(short, long, value_enum, default_value_t = WriteOut::Simple)]
    pub write_out: WriteOut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum WriteOut {
    Simple,
    Json,
    Table,
    Fields,
}

#[derive(Args, Debug, Clone)]
pub struct RestoreArgs {
    pub file: PathBuf,
    /// Name of this member.
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Directory to make; must be absent or empty [default: NAME.etcd].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Members of the new cluster and their peer URLs: NAME=URL,NAME=URL.
    #[arg(
        long,
        value_name = "MEMBERS",
        default_value = "default=http://localhost:2380"
    )]
    pub initial_cluster: String,
    /// Tells clusters apart that are made from one file.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// Peer URLs of this member.
    #[arg(
        long,
        value_name = "URLS",
        value_delimiter = ',',
        default_value = "http://localhost:2380"
    )]
    pub initial_advertise_peer_urls: Vec<String>,
    /// Do not compare the checksum at the end of the file (those of its blocks are compared all the same).
    #[arg(long)]
    pub skip_hash_check: bool,
    /// How much to raise the revision, so that no client has seen a newer one.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        requires = "mark_compacted"
    )]
    pub bump_revision: u64,
    /// Mark all history as compacted, so that watchers and caches start over.
    #[arg(long, requires = "bump_revision")]
    pub mark_compacted: bool,
}
