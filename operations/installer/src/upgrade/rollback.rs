//! Decides which machines a cluster's rollback changes. A machine that the last upgrade left out still keeps the binary from an upgrade
//! before that one, and must not return to it.

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use masters::version::Version;

use super::AT_ONCE;
use super::remote::{Build, Remote};

/// The binaries of one machine.
struct Builds {
    is_running: bool,
    /// The build that the service runs, or else the installed one. It is `None` if that binary does not run.
    current: Option<Build>,
    previous: Option<Build>,
}

impl Builds {
    /// Returns whether the rollback takes this machine down to `version`, or has nothing left to do because the machine has that version.
    fn ends_at(&self, version: &Version) -> bool {
        self.current.as_ref().zip(self.previous.as_ref()).is_some_and(|(current, previous)| {
            previous.version == *version && (current == previous || current.version > *version)
        })
    }

    /// Returns whether a rollback of the machines `all` leaves this one as it is.
    fn is_skipped(&self, all: &[Self]) -> bool {
        // A machine that is back already may still have to be started, or to lose a newer binary that has not started yet.
        let Some(Build { version, .. }) = self.current.as_ref().filter(|_| self.current != self.previous) else {
            return false;
        };
        let mut running = all.iter().filter(|other| other.is_running).filter_map(|other| other.current.as_ref());
        let is_below_highest = running.any(|build| build.version > *version);
        let is_destination = |version| all.iter().any(|other| other.ends_at(version));
        match self.previous.as_ref().map(|previous| &previous.version) {
            // The rollback of an interrupted downgrade leads up, to the version that the others still have.
            Some(previous) if previous > version => is_below_highest && !is_destination(previous),
            Some(previous) if previous == version => is_below_highest,
            // The higher version no longer runs anywhere if its machines are down, or if the rollback is run again.
            _ => is_below_highest || is_destination(version),
        }
    }
}

/// Returns those of `remotes` that take part in the rollback, and names the others.
pub async fn select<'a>(remotes: &[Remote<'a>]) -> Result<Vec<Remote<'a>>> {
    let inspected = stream::iter(remotes.iter().copied()).map(inspect);
    let all: Vec<_> = inspected.buffered(AT_ONCE).try_collect().await?;
    let mut selected = Vec::new();
    for (remote, builds) in remotes.iter().zip(&all) {
        match &builds.current {
            Some(current) if builds.is_skipped(&all) => {
                println!("{}: stays on {current}, because the last upgrade did not change it", remote.machine.name);
            }
            _ => selected.push(*remote),
        }
    }
    Ok(selected)
}

async fn inspect(remote: Remote<'_>) -> Result<Builds> {
    let status = remote.status().await?;
    Ok(Builds { is_running: status.is_running(), current: status.build, previous: remote.previous().await? })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each machine is `CURRENT/PREVIOUS`, by minor versions. A letter marks another build, `-` no binary, and `!` a service that is down.
    /// Returns the machines that are skipped.
    fn skipped(cluster: &str) -> String {
        let build = |text: &str| {
            let minor = text[..1].parse().ok()?;
            Some(Build { checksum: text.to_owned(), version: Version::new(0, minor, 0) })
        };
        let parse = |machine: &str| {
            let (current, previous) = machine.trim_start_matches('!').split_once('/').unwrap();
            Builds { is_running: !machine.starts_with('!'), current: build(current), previous: build(previous) }
        };
        let all = Vec::from_iter(cluster.split(' ').map(parse));
        let skipped = cluster.split(' ').filter(|machine| parse(machine).is_skipped(&all));
        Vec::from_iter(skipped).join(" ")
    }

    #[test]
    fn rollback_skips_the_machines_that_the_last_upgrade_did_not_change() {
        for (situation, cluster, expected) in [
            ("all were upgraded", "7/6 7/6 !7/6", ""),
            ("some were left out", "7/6 6/5 !6/5 6/- 6b/6", "6/5 !6/5 6/- 6b/6"),
            ("the upgrade or the rollback was interrupted", "7/6 6/6 !6/6 6/5", "6/5"),
            ("the rollback is run again after its end", "6/6 6/6 6/5 6/-", "6/5 6/-"),
            ("the new version is down everywhere", "!7/6 6/5", "6/5"),
            ("a binary does not run", "7/6 !-/6", ""),
            ("a stopped machine does not decide the highest version", "!8/6 7/6", ""),
            ("a new machine has no way back, which is an error later", "7/6 7/-", ""),
            ("the upgrade was resumed with another build", "7b/7 7b/6", ""),
            ("a downgrade was interrupted", "7/7 6/7", ""),
            ("a downgrade has ended", "6/7 6/7", ""),
            ("one was left out of the upgrade after a downgrade", "7/6 6/7", "6/7"),
        ] {
            assert_eq!(skipped(cluster), expected, "{situation}");
        }
    }
}
