//! Runs the commands of each operational procedure, as the manual gives them for machines on which Xebec is not installed as a service.

use anyhow::{Context, Result, ensure};
use bench::Kubeconfig;
use jiff::Timestamp;
use testbed::until;

use super::ledger::Checkpoint;
use super::{Backup, Operator, Procedure, SETTLE_LIMIT, heartbeats, writer};
use crate::cluster::Api;

/// The number of client writes to wait for while a restored copy of the cluster runs beside the original. They take longer than a machine
/// would need to win the election for a virtual IP address.
const WRITES_BESIDE_A_COPY: u64 = 15;
/// The sequences of subcommands of `xebec cluster` that may precede the first start of a copy.
const BEFORE_A_COPY: [&[&str]; 3] = [&["restore", "restore"], &["restore", "reset"], &["restore", "reset", "restore"]];

impl Operator {
    pub(super) async fn perform(&mut self, procedure: Procedure) -> Result<()> {
        let master = self.random.index(self.cluster.serving().len());
        let cluster = &mut self.cluster;
        match procedure {
            Procedure::ReplaceMaster => {
                cluster.members[master].kill().await?;
                self.await_writes(2).await?;
                self.cluster.replace(master).await
            }
            Procedure::Rejoin => {
                let another = cluster.remove_master(master).await?;
                cluster.rejoin(master, another).await
            }
            Procedure::AddWitness => cluster.replace_last_member(true).await,
            Procedure::RemoveWitness => cluster.replace_last_member(false).await,
            Procedure::RotateEncryptionKey => self.xebec(master, "secrets-encrypt rotate-keys").await,
            Procedure::RotateCertificates => self.xebec(master, "certificate rotate").await,
            Procedure::RotateServiceAccountKey => {
                self.xebec(master, "certificate rotate-service-account-key").await?;
                self.finish(master, "rotate-service-account-key").await
            }
            Procedure::RotateCa => self.xebec(master, "certificate rotate-ca").await,
            Procedure::FinishCa => {
                cluster.read_kubeconfig()?;
                self.writer.reload_kubeconfig(cluster)?;
                self.finish(master, "rotate-ca").await
            }
            Procedure::Snapshot => self.snapshot(master).await,
            Procedure::Restore => self.restore(master).await,
            Procedure::RestoreToTime => self.restore_to_time(master).await,
            Procedure::Undo => self.undo(master).await,
            Procedure::TestBackup => self.test_backup(master).await,
            Procedure::RemoveHeartbeats => heartbeats::remove(cluster, master).await,
            Procedure::Reset => self.reset(master).await,
            Procedure::RecoverFromWitness => self.recover_from_witness(master).await,
            Procedure::Upgrade => self.restart_all(true).await,
            Procedure::RollBack => self.restart_all(false).await,
        }
    }

    async fn xebec(&self, master: usize, line: &str) -> Result<()> {
        let arguments: Vec<_> = line.split(' ').collect();
        self.cluster.xebec(master, &arguments).await.map(drop)
    }

    /// Runs `xebec certificate {rotation} --finish` on `master`, to finish the rotation of a CA or key. It retries, because the command is
    /// rejected until all masters have applied the first step of the rotation.
    async fn finish(&self, master: usize, rotation: &str) -> Result<()> {
        let line = format!("certificate {rotation} --finish");
        until(SETTLE_LIMIT, async || self.xebec(master, &line).await).await
    }

    async fn snapshot(&mut self, master: usize) -> Result<()> {
        let before = self.writer.ledger().clone();
        let file = self.cluster.save_snapshot(master).await?;
        let last_possible = Some(self.writer.ledger().last());
        let writes = Checkpoint { before, last_possible };
        self.backup = Some(Backup { file, writes });
        Ok(())
    }

    async fn restore(&mut self, master: usize) -> Result<()> {
        let backup = self.backup.clone().context("no snapshot")?;
        let file = backup.file.display().to_string();
        self.go_back(master, &["restore", &file, "--replace"], &backup.writes).await
    }

    async fn restore_to_time(&mut self, master: usize) -> Result<()> {
        // An earlier procedure may have begun a timeline, whose snapshot must precede the moment.
        self.await_backup(master).await?;
        let before = self.writer.ledger().clone();
        self.await_writes(2).await?;
        let moment = format!("--to-time={}", Timestamp::now());
        let last_possible = Some(self.writer.ledger().last());
        self.xebec(master, "secrets-encrypt rotate-keys").await?;
        self.await_backup(master).await?;
        let folder = self.cluster.backup_flag()?;
        self.go_back(master, &["restore", &moment, &folder, "--replace"], &Checkpoint { before, last_possible }).await
    }

    /// Waits until the continuous backup covers the current time.
    async fn await_backup(&self, master: usize) -> Result<()> {
        let (now, folder) = (Timestamp::now(), self.cluster.backup_flag()?);
        until(SETTLE_LIMIT, async || {
            let listed = self.cluster.xebec(master, &["snapshot", "list", &folder]).await?;
            let end = listed.split_whitespace().last().and_then(|time| time.parse().ok());
            ensure!(end > Some(now), "the continuous backup ends before {now}:\n{listed}");
            Ok(())
        })
        .await
    }

    async fn go_back(&mut self, master: usize, command: &[&str], writes: &Checkpoint) -> Result<()> {
        let cluster = &mut self.cluster;
        // A master that is not installed as a service replaces only a cluster without a quorum.
        for member in &mut cluster.members {
            member.stop(SETTLE_LIMIT).await?;
        }
        let first_new = self.writer.ledger().last();
        cluster.recover(master, command).await?;
        for other in cluster.serving().filter(|other| *other != master) {
            cluster.start_member(other)?;
            let stopped = tokio::time::timeout(SETTLE_LIMIT, cluster.members[other].ended()).await;
            stopped.context("a former master keeps running beside the restored one")??;
        }
        self.writer.ledger().go_back(writes, first_new);
        cluster.rejoin_all(master).await
    }

    async fn reset(&mut self, master: usize) -> Result<()> {
        self.lose_all_members().await?;
        self.cluster.recover(master, &["reset"]).await?;
        self.cluster.rejoin_all(master).await
    }

    async fn recover_from_witness(&mut self, master: usize) -> Result<()> {
        let token = self.cluster.server_token_flag()?;
        self.lose_all_members().await?;
        let cluster = &mut self.cluster;
        for lost in cluster.serving() {
            cluster.wipe(lost).await?;
        }
        let witness = cluster.members[cluster.serving().end].data().join("witness");
        let witness = witness.display().to_string();
        cluster.set_master_arguments(master, None);
        cluster.recover(master, &["restore", &witness, &token, "--replace"]).await?;
        cluster.rejoin_all(master).await
    }

    /// Kills all members of the store. It also notes in the test's record of expected writes that the last writes may be lost, because the
    /// member from which the cluster is recovered may not have received them.
    async fn lose_all_members(&mut self) -> Result<()> {
        let before = self.writer.ledger().clone();
        self.await_writes(5).await?;
        for member in &mut self.cluster.members {
            member.kill().await?;
        }
        let replicated = Checkpoint { before, last_possible: None };
        self.writer.ledger().go_back(&replicated, 0);
        Ok(())
    }

    async fn test_backup(&mut self, master: usize) -> Result<()> {
        let backup = self.backup.clone().context("no snapshot")?;
        self.await_backup(master).await?;
        let writers = self.cluster.backup_writers()?;
        ensure!(!writers.is_empty(), "the continuous backup has no snapshot");
        let commands = BEFORE_A_COPY[master % BEFORE_A_COPY.len()];
        let (host, mut copy) = self.cluster.start_copy(&backup.file, commands).await?;
        let stored = until(SETTLE_LIMIT, async || {
            let mut kubeconfig = Kubeconfig::read(&copy.data().join("server/admin.kubeconfig"))?;
            kubeconfig.host = self.cluster.address(host).to_string();
            writer::stored(&mut Api::new(kubeconfig)).await
        });
        backup.writes.before.check(&stored.await?).context("in the copy")?;
        self.await_writes(WRITES_BESIDE_A_COPY).await?;
        let network = &self.cluster.network;
        let addresses = network.hosts[host].ip("-brief address")?;
        let holds_address = addresses.contains(&format!("{}/", network.api_vip()));
        ensure!(!holds_address, "the copy holds the cluster's address:\n{addresses}");
        self.verify(Procedure::TestBackup).await?;
        copy.stop(SETTLE_LIMIT).await?;
        let is_untouched = self.cluster.backup_writers()?.is_subset(&writers);
        ensure!(is_untouched, "after {commands:?}, the copy has written into the original's continuous backup");
        Ok(std::fs::remove_dir_all(copy.data())?)
    }

    /// Restarts all machines with the newer or the older program. Masters go first in an upgrade, and nodes go first in a rollback.
    async fn restart_all(&mut self, newer: bool) -> Result<()> {
        let hosts = self.cluster.agent_host(self.cluster.agents.len());
        for step in 0..hosts {
            let host = if newer { step } else { hosts - 1 - step };
            self.cluster.restart(host, newer, SETTLE_LIMIT).await?;
        }
        Ok(())
    }
}
