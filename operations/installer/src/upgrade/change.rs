//! The upgrade of one machine: restart, monitor, and roll back if it does not become healthy.

use std::time::Duration;

use admin::errors::describe;
use admin::poll::until;
use anyhow::{Context, Result, anyhow, bail, ensure};
use masters::version;

use super::health::Cluster;
use super::remote::{Build, Remote};
use super::{Options, health};

pub struct Change<'a> {
    pub remote: Remote<'a>,
    pub from: Build,
    pub to: Build,
    pub found: ServiceState,
}

/// The state of a machine's service when its change was planned. Only a rollback changes a machine that is not `Running`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    Running,
    /// The process of a master runs, but does not serve the API.
    NotServing,
    Stopped,
}

impl ServiceState {
    /// Describes what is wrong with the service, if anything is.
    fn fault(self) -> Option<&'static str> {
        match self {
            Self::Running => None,
            Self::NotServing => Some("was running without serving"),
            Self::Stopped => Some("was not running"),
        }
    }
}

/// The error for a machine that did not become healthy after an upgrade, and whose rollback to its former build was not confirmed. Either
/// the rollback failed too, or the connection was lost and the rollback may still succeed.
#[derive(Debug, thiserror::Error)]
#[error("{name} did not become healthy, and its return to {build} was not confirmed")]
struct NotReverted {
    name: String,
    build: Build,
}

impl Change<'_> {
    pub fn was_working(&self) -> bool {
        self.found == ServiceState::Running
    }

    /// Returns the sort key for the order in which machines are upgraded or downgraded. In an upgrade, the masters come first and the nodes
    /// follow; the leader is the last of the masters, so that leadership moves only once. In a downgrade, the nodes come first, and
    /// the machine that runs the command is the last of its kind: only the newer version can resume a downgrade, because only it knows what
    /// to check and to clean up. Machines that do not work come before the others of their kind, so that the quorum grows first.
    pub fn order(&self) -> (bool, bool, bool, bool) {
        let machine = self.remote.machine;
        (
            machine.votes() == self.is_downgrade(),
            self.was_working(),
            machine.is_local && self.is_downgrade(),
            machine.leads,
        )
    }

    /// Rejects a change by more than one minor version, and one between versions that this program no longer knows.
    pub fn check_step(&self) -> Result<()> {
        let (name, [from, to]) = (&self.remote.machine.name, [&self.from.version, &self.to.version]);
        version::check_step(from, to).with_context(|| name.clone())?;
        let (own, oldest) = (version::own(), from.min(to));
        ensure!(
            *oldest >= own || version::check_step(oldest, &own).is_ok(),
            "{name}: Xebec {own} does not know what a change from {from} to {to} needs: use the `xebec` of {}",
            from.max(to)
        );
        Ok(())
    }

    pub fn is_downgrade(&self) -> bool {
        self.to.version < self.from.version
    }

    /// Returns advice on how to resume or roll back after `xebec upgrade` has stopped at this machine because of `failure`.
    pub fn advice(&self, failure: &anyhow::Error) -> String {
        let resume = if self.is_downgrade() {
            let newer = &self.from.version;
            format!("To resume, run the same command on a machine that still has Xebec {newer}.")
        } else {
            "Run the same command to resume, or `xebec upgrade --rollback` to roll back.".to_owned()
        };
        match failure.downcast_ref() {
            Some(NotReverted { name, .. }) => format!(
                "If {name} stays down, run `xebec upgrade --rollback`, or start it by hand (docs/upgrades.md#by-hand).\n{resume}"
            ),
            None => resume,
        }
    }

    pub async fn carry_out(&self, cluster: &Cluster, args: &Options) -> Result<()> {
        let name = &self.remote.machine.name;
        let pods = until(args.timeout, async || {
            self.check_may_restart(cluster, args).await?;
            // What a node that is down last reported about its pods proves nothing.
            if self.was_working() { cluster.pods(name).await } else { Ok(Vec::new()) }
        });
        let pods = pods.await?;
        println!("{name}: restarting with {}", self.to);
        if let Err(failure) = self.restart("switch", &self.to, cluster, args).await {
            let log = self.remote.run(&["log"]).await.unwrap_or_default();
            println!("{name}: {}\n{log}", describe(&failure));
            if let Some(fault) = self.found.fault() {
                bail!("{name} {fault}, and did not become healthy with {} either", self.to);
            }
            return Err(match self.revert(cluster, args).await {
                Ok(()) => {
                    anyhow!("{name} did not become healthy with {}, and was rolled back to {}", self.to, self.from)
                }
                Err(error) => error.context(NotReverted { name: name.clone(), build: self.from.clone() }),
            });
        }
        // Pods also fail for reasons of their own, so this stops the upgrade and undoes nothing.
        until(args.timeout, async || health::unharmed(&pods, &cluster.pods(name).await?)).await?;
        println!("{name}: healthy");
        Ok(())
    }

    /// Fails if this machine must not restart now. An upgrade needs a healthy cluster. A rollback is for a cluster that is not, and only
    /// spares a voter that the quorum needs.
    async fn check_may_restart(&self, cluster: &Cluster, args: &Options) -> Result<()> {
        let machine = self.remote.machine;
        if !args.rollback {
            cluster.are_healthy(|_| true).await?;
            return cluster.check_spare(&machine.name).await;
        }
        if machine.votes() && self.remote.status().await?.is_running() {
            cluster.check_quorum_without(&machine.name).await?;
        }
        Ok(())
    }

    async fn revert(&self, cluster: &Cluster, args: &Options) -> Result<()> {
        let name = &self.remote.machine.name;
        let serve = async |own| {
            until(Duration::ZERO, async || cluster.masters_serve(|master| (master == name) == own).await).await
        };
        if self.remote.machine.votes() && serve(true).await.is_ok() {
            serve(false).await.context("restarting it could break quorum")?;
        }
        println!("{name}: rolling back to {}", self.from);
        self.restart("revert", &self.from, cluster, args).await
    }

    /// Runs the command `step`, which restarts the service, on the machine. Then checks that the service runs `build`, becomes healthy, and
    /// stays healthy without exiting and starting again.
    async fn restart(&self, step: &str, build: &Build, cluster: &Cluster, args: &Options) -> Result<()> {
        let machine = self.remote.machine;
        let is_well = async || {
            let running = self.remote.status().await?;
            running.check_runs(build)?;
            cluster.are_healthy(|name| name == machine.name).await?;
            Ok((running, cluster.heartbeat(&machine.name).await?))
        };
        self.remote.run(&[step]).await?;
        let (_, first) = until(args.timeout, is_well).await?;
        // A start counts only once the machine's agent has reported the node's status.
        let started = until(args.timeout, async || {
            let (running, heartbeat) = is_well().await?;
            // A Node stays Ready for a while without any agent.
            ensure!(!machine.has_node || heartbeat != first, "its agent does not report the node's status");
            Ok(running)
        });
        let started = started.await?;
        tokio::time::sleep(args.settle).await;
        let (running, _) = until(args.timeout, is_well).await?;
        ensure!(running == started, "its service exited after it started");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use machine::service::Service;

    use super::health::Machine;
    use super::*;

    fn machine() -> Machine {
        Machine {
            name: "second".into(),
            address: [192, 0, 2, 1].into(),
            is_local: false,
            service: Service::SERVER,
            leads: false,
            has_node: false,
            store_url: None,
        }
    }

    fn build(version: &str) -> Build {
        Build { checksum: String::new(), version: version.parse().unwrap() }
    }

    #[test]
    fn change_from_or_to_a_version_before_the_last_release_is_left_to_that_versions_command() {
        let (machine, own) = (&machine(), version::own());
        let back = |steps| build(&format!("0.{}.0", own.minor - steps));
        for (from, to, is_known) in [(1, 0, true), (0, 1, true), (2, 1, false), (1, 2, false), (2, 3, false)] {
            let remote = Remote { machine, ssh: "" };
            let change = Change { remote, from: back(from), to: back(to), found: ServiceState::Running };
            assert_eq!(change.check_step().is_ok(), is_known, "{from} to {to}");
        }
    }

    #[test]
    fn advice_after_a_failed_upgrade_says_how_to_resume_and_which_machine_may_be_down() {
        let machine = &machine();
        for (from, to, resume) in [
            ("0.6.0", "0.7.0", "Run the same command to resume"),
            ("0.7.0", "0.6.0", "To resume, run the same command on a machine that still has Xebec 0.7.0"),
        ] {
            let change = Change {
                remote: Remote { machine, ssh: "" },
                from: build(from),
                to: build(to),
                found: ServiceState::Running,
            };
            assert!(change.advice(&anyhow!("unhealthy")).starts_with(resume));
            let advice = change.advice(
                &anyhow!("the disk is full").context(NotReverted { name: machine.name.clone(), build: build(from) }),
            );
            assert!(advice.starts_with("If second stays down") && advice.contains(resume));
        }
    }
}
