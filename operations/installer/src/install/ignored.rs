//! Finds the flags that a machine's cluster does not follow. A change of such a flag is rejected. One that is only repeated gets a warning,
//! so that a playbook still passes after a command has changed the cluster.

use anyhow::{Result, bail};
use cluster_settings::{ClusterSettings, EMBEDDED_REGISTRY, KUBERNETES_VERSION, Values};
use masters::pre_shared::agent_flag::AgentFlag;

use super::{Options, observe, say};

const AGENT_TOKEN: &str = "agent-token";

/// A flag whose value the cluster does not have.
struct Ignored {
    name: String,
    /// What the cluster has instead, and what changes that.
    why: String,
    /// Whether a master applies a change of the flag at its next start.
    can_change: bool,
}

/// Fails if the command changes a flag that the cluster would not follow. It goes by the master's own copies of the cluster's settings and
/// tokens, so it needs no API.
pub fn reject_changes(args: &Options) -> Result<()> {
    let is_rejected = |flag: &Ignored| !flag.can_change && args.changed_settings.contains(&flag.name);
    match of_master(args).into_iter().find(is_rejected) {
        Some(Ignored { name, why, .. }) if has_run(args) => {
            bail!("nothing was installed: --{name} would have no effect, because {why}")
        }
        _ => Ok(()),
    }
}

/// Warns of the flags that a running master's cluster does not follow.
pub fn warn(args: &Options) {
    for Ignored { name, why, .. } in of_master(args) {
        say(format_args!("warning: --{name} has no effect, because {why}"));
    }
    let has_no_token = args.master.as_ref().is_some_and(|master| master.agent_token.is_none());
    if has_no_token && args.changed_settings.iter().any(|name| name == AGENT_TOKEN) {
        say("warning: the cluster's agent token stays valid: `xebec token rotate --agent --disable` ends it");
    }
}

/// Warns if a pre-shared `--token` was given to a machine that need not join.
pub async fn warn_of_token(args: &Options) {
    if has_run(args) && args.role.pre_shared_token().is_some() && !observe::must_join_again(&args.role).await {
        say(
            "This machine stays in its cluster, so --token has no effect; `xebec token rotate` changes the pre-shared token.",
        );
    }
}

/// An imported cluster has data too, but takes its tokens at its first start.
fn has_run(Options { role, .. }: &Options) -> bool {
    role.has_begun() && role.service.data_dir_record().exists()
}

fn of_master(args: &Options) -> Vec<Ignored> {
    let Some((master, cluster)) = args.master.as_ref().zip(masters::settings::saved(&args.role.data_dir)) else {
        return Vec::new();
    };
    let mut flags = master.settings.clone();
    if args.changed_settings.iter().any(|name| name == EMBEDDED_REGISTRY) {
        flags.entry(EMBEDDED_REGISTRY.into()).or_insert_with(|| false.to_string());
    }
    let mut ignored = Vec::from_iter(flags.into_iter().filter_map(|(name, value)| compare(name, &value, &cluster)));
    if AgentFlag::of(master).is_ignored() {
        let why = "the cluster has another agent token, or none: `xebec token rotate --agent` changes that".to_owned();
        ignored.push(Ignored { name: AGENT_TOKEN.into(), why, can_change: false });
    }
    ignored
}

/// Compares the flag of a cluster setting with the `cluster`. One that contradicts it is left to the preflight checks.
fn compare(name: String, value: &str, cluster: &ClusterSettings) -> Option<Ignored> {
    let flag = Values::from([(name.clone(), value.to_owned())]);
    let held = cluster.all_values().remove(&name)?;
    let (fix, can_change) = if name == KUBERNETES_VERSION && value != held {
        (format!("`xebec cluster kubernetes-version {value}` changes that"), false)
    } else if cluster.check_not_narrower(&flag).is_err() {
        ("that range cannot be narrowed".to_owned(), false)
    } else if cluster.with_flags(&flag, &Values::new()).is_ok_and(|wanted| wanted != *cluster) {
        (format!("`xebec cluster settings --set {name}={value}` changes that"), name != EMBEDDED_REGISTRY)
    } else {
        return None;
    };
    let held = if held.is_empty() { "none" } else { &held };
    Some(Ignored { name, why: format!("the cluster has {held}: {fix}"), can_change })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_that_differs_from_the_cluster_names_the_command_that_changes_it() {
        let cluster = ClusterSettings::new(&[(KUBERNETES_VERSION.into(), "1.37".into())].into(), false).unwrap();
        for (name, value, expected) in [
            (KUBERNETES_VERSION, "1.37", None),
            (KUBERNETES_VERSION, "1.38", Some(("has 1.37: `xebec cluster kubernetes-version 1.38`", false))),
            (EMBEDDED_REGISTRY, "false", None),
            (EMBEDDED_REGISTRY, "true", Some(("--set embedded-registry=true", false))),
            ("cluster-cidr", "10.42.0.0/16", None),
            ("cluster-cidr", "10.42.0.0/17", Some(("cannot be narrowed", false))),
            ("network-backend", "wireguard", Some(("--set network-backend=wireguard", true))),
            ("disable", "coredns", Some(("the cluster has none", true))),
        ] {
            match (compare(name.into(), value, &cluster), expected) {
                (Some(found), Some((text, can_change))) => {
                    assert!(found.why.contains(text) && found.can_change == can_change, "{}", found.why)
                }
                (found, _) => assert_eq!(found.is_some(), expected.is_some(), "{name}={value}"),
            }
        }
    }
}
