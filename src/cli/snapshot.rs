//! The flags of `xebec snapshot`, named as those of etcdctl and etcdutl, and of scheduled snapshots, named as k3s'.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use control_plane::Schedule;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use masters::backups::{Bucket, ScheduleOptions};

use super::continuous_backup::{ContinuousArgs, MomentArgs};
use super::s3::S3Args;

/// Flags of the snapshots that a master takes on a schedule.
#[derive(Args, Debug, Clone)]
pub struct ScheduleArgs {
    /// Snapshot schedule, in the machine's time zone: a five-field cron expression, `@daily`, or `@every 6h`.
    #[arg(long, value_name = "SCHEDULE", default_value = "0 */12 * * *", value_parser = schedule)]
    pub etcd_snapshot_schedule_cron: Schedule,
    /// Directory for scheduled snapshots [default: server/snapshots in the data directory].
    #[arg(long, value_name = "DIR")]
    pub etcd_snapshot_dir: Option<PathBuf>,
    /// Number of scheduled snapshots to keep; 0 keeps all.
    #[arg(long, value_name = "NUMBER", default_value_t = 5)]
    pub etcd_snapshot_retention: usize,
    /// Disable scheduled snapshots.
    #[arg(long)]
    pub etcd_disable_snapshots: bool,
    #[command(flatten)]
    pub s3: S3Args,
    /// Number of scheduled snapshots that each master keeps in the bucket; 0 keeps all [default: --etcd-snapshot-retention].
    #[arg(long, value_name = "NUMBER")]
    pub etcd_s3_retention: Option<usize>,
    #[command(flatten)]
    pub continuous: ContinuousArgs,
}

impl ScheduleArgs {
    /// The bucket of scheduled snapshots, if they are uploaded.
    pub fn bucket(&self) -> anyhow::Result<Option<Bucket>> {
        if self.continuous.is_enabled() {
            anyhow::ensure!(
                !self.etcd_disable_snapshots,
                "continuous backup takes snapshots: remove --etcd-disable-snapshots"
            );
            anyhow::ensure!(
                self.s3.etcd_s3 || self.continuous.continuous_backup_dir.is_some(),
                "--continuous-backup needs --etcd-s3, or --continuous-backup-dir"
            );
        } else if self.continuous.continuous_backup_retention.is_some() {
            tracing::warn!("--continuous-backup-retention has no effect without --continuous-backup");
        }
        let is_on = self.s3.etcd_s3 && !self.etcd_disable_snapshots;
        if self.s3.is_given() && !is_on {
            tracing::warn!("no snapshot is uploaded: that needs --etcd-s3, and no --etcd-disable-snapshots");
        }
        is_on.then(|| self.s3.bucket()).transpose()
    }

    pub fn options(&self, bucket: Option<Bucket>) -> ScheduleOptions {
        ScheduleOptions {
            is_enabled: !self.etcd_disable_snapshots,
            schedule: self.etcd_snapshot_schedule_cron.clone(),
            directory: self.etcd_snapshot_dir.clone(),
            retention: self.etcd_snapshot_retention,
            continuous: self.continuous.options(bucket.clone()),
            bucket,
            bucket_retention: self.etcd_s3_retention.unwrap_or(self.etcd_snapshot_retention),
        }
    }
}

fn schedule(text: &str) -> anyhow::Result<Schedule> {
    let schedule = Schedule::parse(text.trim(), TimeZone::try_system().unwrap_or(TimeZone::UTC))?;
    anyhow::ensure!(schedule.after(Timestamp::now()).is_some(), "this schedule never fires");
    Ok(schedule)
}

/// Arguments of `xebec snapshot`.
#[derive(Args, Debug, Clone)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    pub command: SnapshotCommand,
}

#[derive(Subcommand, Debug, Clone)]
pub enum SnapshotCommand {
    /// Save a snapshot of the master on this machine, or of the member at --endpoints. The store keeps serving.
    Save(Box<SaveArgs>),
    /// List the snapshots of the master on this machine, those in S3, and the periods that the continuous backup covers.
    #[command(alias = "ls")]
    List(Box<ListArgs>),
    /// Verify a snapshot file and show its status.
    Status(FileStatusArgs),
    /// Create the data directory of a member of a new cluster from a snapshot of Xebec or etcd, as etcdutl does.
    ///
    /// For a master, use `xebec cluster restore`.
    ///
    /// Each member of the new cluster restores the same file with the same --initial-cluster and
    /// --initial-cluster-token. Cluster and members get new ids: members of the old cluster cannot join.
    Restore(Box<RestoreArgs>),
}

#[derive(Args, Debug, Clone)]
pub struct SaveArgs {
    /// File to write; overwritten if it exists [default: on-demand-TIME.snapshot in the master's snapshot directory].
    pub file: Option<PathBuf>,
    /// Data directory of the master to save from [default: the installed service's, or /var/lib/xebec].
    #[arg(long, value_name = "DIR", conflicts_with_all = ["endpoints", "cacert", "cert"])]
    pub data_dir: Option<PathBuf>,
    /// The member to save from: exactly one [default: the master on this machine, or http://127.0.0.1:2379].
    #[arg(long, value_name = "URL", requires = "file")]
    pub endpoints: Option<String>,
    /// User of `xebec store` or etcd to log in as, who needs the role root.
    #[arg(long, value_name = "NAME[:PASSWORD]", env = "ETCDCTL_USER", hide_env_values = true)]
    pub user: Option<String>,
    /// Password of --user. Prefer the environment variable to the flag.
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    pub password: Option<String>,
    #[command(flatten)]
    pub tls: ClientTlsArgs,
    #[command(flatten, next_help_heading = "S3")]
    pub s3: S3Args,
}

#[derive(Args, Debug, Clone)]
pub struct ListArgs {
    /// Data directory of the master [default: the installed service's, or /var/lib/xebec].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Directory of the snapshots [default: the installed service's, or server/snapshots in the data directory].
    #[arg(long, value_name = "DIR")]
    pub etcd_snapshot_dir: Option<PathBuf>,
    /// Directory of the continuous backup [default: the installed service's].
    #[arg(long, value_name = "DIR")]
    pub continuous_backup_dir: Option<PathBuf>,
    #[command(flatten, next_help_heading = "S3")]
    pub s3: S3Args,
}

#[derive(Args, Debug, Clone)]
pub struct ClientTlsArgs {
    /// CA of the member's certificate.
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Private key of --cert.
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
}

#[derive(Args, Debug, Clone)]
pub struct FileStatusArgs {
    pub file: PathBuf,
    /// Output format.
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
    /// Snapshot file.
    #[arg(required_unless_present = "to_time")]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub moment: MomentArgs,
    /// Name of this member.
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Data directory to create; must be absent or empty [default: NAME.etcd].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Accepted for etcdutl's sake, and ignored: the Raft log is in the data directory.
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<String>,
    /// Members of the new cluster and their peer URLs: NAME=URL,NAME=URL.
    #[arg(long, value_name = "MEMBERS", default_value = "default=http://localhost:2380")]
    pub initial_cluster: String,
    /// Token that distinguishes clusters restored from the same file.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// Peer URLs of this member.
    #[arg(long, value_name = "URLS", value_delimiter = ',', default_value = "http://localhost:2380")]
    pub initial_advertise_peer_urls: Vec<String>,
    /// Do not verify the checksum at the end of the file (block checksums are still verified).
    #[arg(long)]
    pub skip_hash_check: bool,
    /// How much to increase the revision, so that no client has seen a newer one.
    #[arg(long, value_name = "N", default_value_t = 0, requires = "mark_compacted")]
    pub bump_revision: u64,
    /// Mark all history as compacted, so that watchers and caches start over.
    #[arg(long, requires = "bump_revision")]
    pub mark_compacted: bool,
    #[command(flatten, next_help_heading = "S3")]
    pub s3: S3Args,
}
