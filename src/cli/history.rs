//! Flags of `xebec history` and `xebec undo`, and the limits of a master's journal.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use history::Limits;
use history::api::Query;
use jiff::Timestamp;

use super::state::parse_duration;
use super::{ClusterArgs, Output};

const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
const DEFAULT_BYTES: u64 = 256 << 20;
/// The journal gets at most this fraction of the datastore's quota by default.
const QUOTA_FRACTION: u64 = 8;

#[derive(Args, Debug, Clone, Default)]
pub struct JournalArgs {
    /// How long changes and deleted objects are kept for `xebec history` and `xebec undo`; 0 turns the journal off and empties it.
    /// Use the same value on all masters [default: 168h].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    history_retention: Option<Duration>,
    /// Size above which the journal drops old changes, first those of the busiest namespaces [default: 256Mi, or an eighth of a
    /// smaller --quota-backend-bytes].
    #[arg(long, value_name = "SIZE", value_parser = super::kubelet::size)]
    history_max_size: Option<u64>,
}

impl JournalArgs {
    /// A `quota` of 0 is none.
    pub fn limits(&self, quota: u64) -> Limits {
        let default = if quota == 0 {
            DEFAULT_BYTES
        } else {
            DEFAULT_BYTES.min(quota / QUOTA_FRACTION)
        };
        Limits {
            age: self.history_retention.unwrap_or(DEFAULT_RETENTION),
            bytes: self.history_max_size.unwrap_or(default),
        }
    }
}

fn duration(text: &str) -> Result<Duration> {
    parse_duration(text).context("expected a duration such as 90m or 48h")
}

fn since(text: &str) -> Result<Timestamp> {
    let ago = parse_duration(text).and_then(|ago| Timestamp::now().checked_sub(ago).ok());
    ago.or_else(|| text.parse().ok())
        .context("expected a duration such as 48h, or a time such as 2030-01-02T15:04:05Z")
}

/// Which changes a command is about.
#[derive(Args, Debug, Clone)]
pub struct TargetArgs {
    /// An object as kubectl takes it, such as deployment/web or `deploy web`.
    #[arg(value_name = "TYPE[/NAME]")]
    resource: Option<String>,
    /// The object's name, if the type has none.
    name: Option<String>,
    /// One change, by the ID that `xebec history` shows.
    #[arg(long, value_name = "ID")]
    change: Option<u64>,
    /// The namespace [default: that of the kubeconfig's context].
    #[arg(long, short, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub namespace: Option<String>,
}

impl TargetArgs {
    pub fn query(&self) -> Result<Query> {
        let (resource, name) = match self
            .resource
            .as_deref()
            .and_then(|both| both.split_once('/'))
        {
            Some((resource, name)) => {
                anyhow::ensure!(self.name.is_none(), "name only one object");
                (Some(resource.to_owned()), Some(name.to_owned()))
            }
            None => (self.resource.clone(), self.name.clone()),
        };
        Ok(Query {
            resource,
            name,
            change: self.change,
            ..Query::default()
        })
    }
}

#[derive(Args, Debug, Clone)]
pub struct HistoryArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// The whole cluster, with deleted namespaces and what is outside of all namespaces.
    #[arg(long, short = 'A', conflicts_with = "namespace")]
    pub all_namespaces: bool,
    /// Only changes since this long ago (90m), or since this time (2030-01-02T15:04:05Z).
    #[arg(long, value_name = "WHEN", value_parser = since)]
    pub since: Option<Timestamp>,
    /// Show the newest changes up to this number; 0 shows all.
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    pub limit: usize,
    /// Show each change as a diff. This is the default for one object or one change.
    #[arg(long)]
    pub diff: bool,
    /// Show the values of Secrets in diffs.
    #[arg(long)]
    pub show_secrets: bool,
    /// Output format.
    #[arg(long, short, value_enum, value_name = "FORMAT", default_value_t = Output::Text)]
    pub output: Output,
    /// Delete these changes from the journal, with the objects' earlier states.
    #[arg(long, conflicts_with_all = ["limit", "diff", "show_secrets", "output"])]
    pub purge: bool,
    /// Purge without asking.
    #[arg(long, short, requires = "purge")]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Args, Debug, Clone)]
pub struct UndoArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Do not ask.
    #[arg(long, short)]
    pub yes: bool,
    /// Only show the plan.
    #[arg(long)]
    pub dry_run: bool,
    /// Replace objects and fields that were written after the change.
    #[arg(long)]
    pub overwrite: bool,
    /// Go on without the objects that conflict or are rejected.
    #[arg(long)]
    pub partial: bool,
    /// How long to wait for the end of a deletion, and to retry after failures.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}
