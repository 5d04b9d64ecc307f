//! The upgrade of one machine: restart, monitor, and roll back if it does not become healthy.

use std::time::Duration;

use admin::errors::describe;
use admin::poll::until;
use anyhow::{Context, Result, anyhow, ensure};
use masters::version;

use super::health::Cluster;
use super::remote::{Build, Remote};
use super::{Options, health};

pub struct Change<'a> {
    pub remote: Remote<'a>,
    pub from: Build,
    pub to: Build,
}

impl Change<'_> {
    /// Returns the sort key for the order in which machines are upgraded or downgraded. In an upgrade, the masters come first and the nodes
    /// follow; the leader is the last of the masters, so that leadership moves only once. In a downgrade, the nodes come first.
    pub fn order(&self) -> (bool, bool) {
        let machine = self.remote.machine;
        (
            machine.votes() == (self.to.version < self.from.version),
            machine.leads,
        )
    }

    pub async fn carry_out(&self, cluster: &Cluster, args: &Options) -> Result<()> {
        let name = &self.remote.machine.name;
        let pods = until(args.timeout, async || {
            cluster.are_healthy(|_| true).await?;
            cluster.pods(name).await
        });
        let pods = pods.await?;
        println!("{name}: restarting with {}", self.to);
        let conversion = version::conversion(&self.from.version, &self.to.version)
            .filter(|_| self.remote.machine.votes());
        let switch = ["switch", conversion.unwrap_or_default()];
        if let Err(failure) = self.restart(&switch, &self.to, cluster, args).await {
            let log = self.remote.run(&["log"]).await.unwrap_or_default();
            println!("{name}: {}\n{log}", describe(&failure));
            return Err(match self.revert(cluster, args).await {
                Ok(()) => anyhow!(
                    "{name} did not become healthy with {}, and was rolled back to {}",
                    self.to,
                    self.from
                ),
                Err(error) => error.context(format!(
                    "{name} did not become healthy, and could not be rolled back to {}",
                    self.from
                )),
            });
        }
        // Pods also fail for reasons of their own, so this stops the upgrade and undoes nothing.
        until(args.timeout, async || {
            health::unharmed(&pods, &cluster.pods(name).await?)
        })
        .await?;
        println!("{name}: healthy");
        Ok(())
    }

    async fn revert(&self, cluster: &Cluster, args: &Options) -> Result<()> {
        let name = &self.remote.machine.name;
        let serve = async |own| {
            until(Duration::ZERO, async || {
                cluster
                    .masters_serve(|master| (master == name) == own)
                    .await
            })
            .await
        };
        if self.remote.machine.votes() && serve(true).await.is_ok() {
            serve(false)
                .await
                .context("restarting it could break quorum")?;
        }
        println!("{name}: rolling back to {}", self.from);
        self.restart(&["revert"], &self.from, cluster, args).await
    }

    /// Runs the command `step`, which restarts the service, on the machine. Then checks that the service runs `build`, becomes healthy, and
    /// stays healthy without exiting and starting again.
    async fn restart(
        &self,
        step: &[&str],
        build: &Build,
        cluster: &Cluster,
        args: &Options,
    ) -> Result<()> {
        let machine = self.remote.machine;
        let is_well = async || {
            let running = self.remote.running().await?;
            ensure!(running.build == *build, "it runs {}", running.build);
            cluster.are_healthy(|name| name == machine.name).await?;
            Ok((running, cluster.heartbeat(&machine.name).await?))
        };
        self.remote.run(step).await?;
        let (_, first) = until(args.timeout, is_well).await?;
        // A start counts once its agent reports: the first release may end once while containerd starts.
        let started = until(args.timeout, async || {
            let (running, heartbeat) = is_well().await?;
            // A Node stays Ready for a while without any agent.
            ensure!(
                !machine.has_node || heartbeat != first,
                "its agent does not report the node's status"
            );
            Ok(running)
        });
        let started = started.await?;
        tokio::time::sleep(args.settle).await;
        let (running, _) = until(args.timeout, is_well).await?;
        ensure!(running == started, "its service exited after it started");
        Ok(())
    }
}
