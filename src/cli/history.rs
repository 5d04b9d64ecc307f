//! Flags of `xebec history` and `xebec undo`, and the limits of a master's journal.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use history::Limits;
use history::api::{ObjectFilter, Query};
use jiff::Timestamp;

use super::state::parse_duration_with_days;
use super::{ClusterArgs, Output};

const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
const DEFAULT_BYTES: u64 = 256 << 20;
/// The journal gets at most this fraction of the datastore's quota by default.
const QUOTA_FRACTION: u64 = 8;

#[derive(Args, Debug, Clone, Default)]
pub struct JournalArgs {
    /// How long changes and deleted objects are kept for `xebec history` and `xebec undo`; 0 turns the history off and empties it.
    /// Use the same value on all masters [default: 7d].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    history_retention: Option<Duration>,
    /// Size above which the history drops old changes, first those of the busiest namespaces [default: 256Mi, or an eighth of a
    /// smaller --quota-backend-bytes].
    #[arg(long, value_name = "SIZE", value_parser = kubelet_config::size)]
    history_max_size: Option<u64>,
}

impl JournalArgs {
    /// Returns the journal's limits of age and size. `quota` is the datastore's quota in bytes, or 0 if it has none.
    pub fn limits(&self, quota: u64) -> Limits {
        let default = if quota == 0 { DEFAULT_BYTES } else { DEFAULT_BYTES.min(quota / QUOTA_FRACTION) };
        Limits {
            age: self.history_retention.unwrap_or(DEFAULT_RETENTION),
            bytes: self.history_max_size.unwrap_or(default),
        }
    }
}

fn duration(text: &str) -> Result<Duration> {
    parse_duration_with_days(text).context("expected a duration such as 90m, 48h or 7d")
}

fn since(text: &str) -> Result<Timestamp> {
    let ago = parse_duration_with_days(text).and_then(|ago| Timestamp::now().checked_sub(ago).ok());
    ago.or_else(|| text.parse().ok())
        .context("expected a duration such as 90m or 2d, or a time such as 2030-01-02T15:04:05Z")
}

/// The arguments that select the changes on which a command works.
#[derive(Args, Debug, Clone)]
pub struct TargetArgs {
    /// Objects as kubectl takes them, such as `deployment/web service/web`, `deploy web` or `deploy,svc`.
    #[arg(value_name = "TYPE[/NAME]", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    objects: Vec<String>,
    /// A change, by the ID that `xebec history` shows. Separate several with commas.
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    change: Vec<u64>,
    /// The changes since this long ago (90m, 2d), or since this time (2030-01-02T15:04:05Z).
    #[arg(long, value_name = "WHEN", value_parser = since)]
    since: Option<Timestamp>,
    /// Only the changes of this user, such as kubernetes-admin or system:serviceaccount:NAMESPACE:NAME.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// The namespace [default: that of the kubeconfig's context].
    #[arg(long, short, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub namespace: Option<String>,
}

impl TargetArgs {
    pub fn query(&self) -> Result<Query> {
        Ok(Query {
            objects: object_filters(&self.objects)?,
            changes: self.change.clone(),
            since: self.since,
            user: self.user.clone(),
            ..Query::default()
        })
    }
}

/// Parses object filters in either of kubectl's forms: `TYPE/NAME...` or `TYPE [NAME...]`.
fn object_filters(words: &[String]) -> Result<Vec<ObjectFilter>> {
    let with_slash = words.iter().filter(|word| word.contains('/')).count();
    ensure!(
        with_slash == 0 || with_slash == words.len(),
        "name objects either as TYPE/NAME TYPE/NAME, or as TYPE NAME NAME"
    );
    let filters = match words {
        [types, names @ ..] if with_slash == 0 && !names.is_empty() => {
            Vec::from_iter(names.iter().map(|name| ObjectFilter::parse(&format!("{types}/{name}"))))
        }
        _ => Vec::from_iter(words.iter().map(|word| ObjectFilter::parse(word))),
    };
    let is_whole = |one: &ObjectFilter| !one.types.is_empty() && one.name.as_deref() != Some("");
    ensure!(filters.iter().all(is_whole), "an object needs a type and a name, as in deployment/web");
    Ok(filters)
}

#[derive(Args, Debug, Clone)]
pub struct HistoryArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// The whole cluster, with deleted namespaces and what is outside of all namespaces.
    #[arg(long, short = 'A', conflicts_with = "namespace")]
    pub all_namespaces: bool,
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
    /// Delete these changes from the history, with the objects' earlier states.
    #[arg(long, conflicts_with_all = ["limit", "diff", "show_secrets", "output"])]
    pub purge: bool,
    /// Purge without asking.
    #[arg(long, short, requires = "purge")]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl HistoryArgs {
    pub fn options(self) -> Result<admin::history::Options> {
        Ok(admin::history::Options {
            cluster: self.cluster.access(),
            query: self.target.query()?,
            namespace: self.target.namespace,
            all_namespaces: self.all_namespaces,
            limit: self.limit,
            diff: self.diff,
            show_secrets: self.show_secrets,
            output: self.output.into(),
            purge: self.purge,
            yes: self.yes,
        })
    }
}

#[derive(Args, Debug, Clone)]
pub struct UndoArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// With --since, the whole cluster. This is the default if neither an object nor a namespace is named.
    #[arg(long, short = 'A', conflicts_with = "namespace", requires = "since")]
    pub all_namespaces: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub yes: bool,
    /// Only show the plan.
    #[arg(long)]
    pub dry_run: bool,
    /// Replace objects and fields that were written after the change.
    #[arg(long)]
    pub overwrite: bool,
    /// Go on without the objects that conflict, are rejected, or are missing from the history.
    #[arg(long)]
    pub partial: bool,
    /// How long to wait for the end of a deletion, and to retry after failures.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl UndoArgs {
    pub fn options(self) -> Result<admin::history::undo::Options> {
        Ok(admin::history::undo::Options {
            cluster: self.cluster.access(),
            query: self.target.query()?,
            namespace: self.target.namespace,
            all_namespaces: self.all_namespaces,
            yes: self.yes,
            dry_run: self.dry_run,
            overwrite: self.overwrite,
            partial: self.partial,
            timeout: self.timeout,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_command_accepts_object_arguments_in_the_same_forms_as_kubectl() {
        for (line, expect) in [
            ("deploy,svc", Some("deploy,svc")),
            ("deploy web api", Some("deploy/web deploy/api")),
            ("deploy/web svc/web", Some("deploy/web svc/web")),
            ("deploy/web api", None),
            ("deploy/", None),
            ("/web", None),
        ] {
            let filters = object_filters(&Vec::from_iter(line.split(' ').map(str::to_owned))).ok();
            let shown = filters.map(|all| Vec::from_iter(all.iter().map(ToString::to_string)).join(" "));
            assert_eq!(shown.as_deref(), expect, "{line}");
        }
    }

    #[test]
    fn history_duration_flags_accept_days_as_a_unit() {
        for (text, hours) in
            [("7d", Some(168)), ("1d12h", Some(36)), ("0", Some(0)), ("d", None), ("1d5", None), ("-1d", None)]
        {
            assert_eq!(duration(text).ok().map(|time| time.as_secs() / 3600), hours, "{text}");
        }
    }
}
