//! The rules for Xebec's versions: which upgrades and downgrades are allowed.

use features::KubernetesVersion;
pub use semver::Version;

#[derive(Debug, thiserror::Error)]
#[error(
    "{from} cannot change to {to} in one step: upgrades of a running cluster and rollbacks go one minor version at a time; go to \
     {major}.{minor} first"
)]
pub struct SkippedVersion {
    from: Version,
    to: Version,
    major: u64,
    minor: u64,
}

/// Returns the version of this program.
pub fn own() -> Version {
    Version::parse(env!("CARGO_PKG_VERSION")).expect("cargo has checked it")
}

/// Returns the first Xebec version that supports the Kubernetes version `kubernetes`.
pub fn first_with(kubernetes: KubernetesVersion) -> Version {
    let (major, minor) = kubernetes.first_xebec();
    Version::new(major, minor, 0)
}

/// Fails if the Xebec version `to` lacks the Kubernetes version that the master or agent in `data_dir` has last seen.
pub fn check_saved_kubernetes(data_dir: &std::path::Path, to: &Version) -> anyhow::Result<()> {
    let saved = crate::settings::saved(data_dir).or_else(|| node::saved_settings(&data_dir.join("agent")));
    let Some(kubernetes) = saved.map(|settings| settings.kubernetes_version) else {
        return Ok(());
    };
    anyhow::ensure!(
        *to >= first_with(kubernetes),
        "Xebec {to} lacks the cluster's Kubernetes {kubernetes}: lower that first, or restore a snapshot as docs/upgrades.md#skip-versions says"
    );
    Ok(())
}

/// Extracts the Xebec version from the version string that an API server or a node reports, such as `v1.36.0+xebec.0.4.0`. Returns `None`
/// for a string without one, such as a kubelet's.
pub fn in_git_version(reported: &str) -> Option<Version> {
    reported.split_once("+xebec.")?.1.parse().ok()
}

/// Rejects a stopped master's data if the Xebec version `to` cannot open it. `last_used_by` is the version that last used the data. A
/// version can open the data of every earlier version, and data that is at most one minor version newer.
pub fn check_data(last_used_by: &Version, to: &Version) -> Result<(), SkippedVersion> {
    if last_used_by <= to { Ok(()) } else { check_step(last_used_by, to) }
}

/// Refuses a change of a running cluster by more than one minor version, up or down.
pub fn check_step(from: &Version, to: &Version) -> Result<(), SkippedVersion> {
    let (low, high) = (from.min(to), from.max(to));
    let between = match high.major - low.major {
        0 if high.minor - low.minor <= 1 => None,
        0 if from < to => Some((from.major, from.minor + 1)),
        0 => Some((from.major, from.minor - 1)),
        1 if high.minor == 0 => None,
        _ => Some((low.major + 1, 0)),
    };
    between.map_or(Ok(()), |(major, minor)| Err(SkippedVersion { from: from.clone(), to: to.clone(), major, minor }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_or_downgrade_of_a_running_cluster_cannot_skip_a_minor_version() {
        for (from, to, first) in [
            ("0.1.0", "0.2.7", None),
            ("0.2.7", "0.1.0", None),
            ("0.2.0", "0.2.9", None),
            ("0.9.0", "1.0.1", None),
            ("0.1.0", "0.3.0", Some("0.2 first")),
            ("0.5.0", "0.2.0", Some("0.4 first")),
            ("0.9.0", "1.1.0", Some("1.0 first")),
        ] {
            let rejection = check_step(&from.parse().unwrap(), &to.parse().unwrap()).err();
            let rejection = rejection.map(|error| error.to_string());
            let advice = rejection.as_deref().and_then(|text| text.rsplit("go to ").next());
            assert_eq!(advice, first, "{from} to {to}");
        }
    }

    #[test]
    fn data_may_be_opened_by_any_newer_xebec_and_by_one_at_most_one_minor_version_older() {
        for (last, to, opens) in [
            ("0.1.0", "0.3.0", true),
            ("0.1.0", "2.4.0", true),
            ("0.3.0", "0.3.0", true),
            ("0.4.2", "0.3.0", true),
            ("0.5.0", "0.3.0", false),
        ] {
            let checked = check_data(&last.parse().unwrap(), &to.parse().unwrap());
            assert_eq!(checked.is_ok(), opens, "{last} in {to}");
        }
    }
}
