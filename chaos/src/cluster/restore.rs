//! Saves snapshots of the test cluster, and restores, resets and copies it, while its nodes keep running. It uses the commands that
//! docs/backups.md describes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use testbed::output_async;

use super::{API_PORT, Cluster, Member, START_LIMIT};

impl Cluster {
    /// Saves a snapshot on the given master, and returns the path of the file.
    pub async fn save_snapshot(&self, master: usize) -> Result<PathBuf> {
        let file = std::path::absolute(self.folder().join("snapshot"))?;
        let name = file.display().to_string();
        self.xebec(master, &["snapshot", "save", &name]).await?;
        Ok(file)
    }

    /// Kills all members, restores the snapshot on the given master, and makes the other members join it.
    pub async fn restore(&mut self, master: usize, snapshot: &Path) -> Result<()> {
        for member in &mut self.members {
            member.kill().await?;
        }
        let name = snapshot.display().to_string();
        self.recover(master, &["restore", &name, "--replace"]).await?;
        self.rejoin_all(master).await?;
        Ok(std::fs::remove_file(snapshot)?)
    }

    /// Runs `xebec cluster ARGUMENTS` on a stopped master, and starts it.
    pub async fn recover(&mut self, master: usize, arguments: &[&str]) -> Result<()> {
        self.xebec(master, &[&["cluster"], arguments].concat()).await?;
        self.start_member(master)?;
        self.await_response(master, START_LIMIT).await
    }

    /// Brings the member `number`, which is no longer in the cluster, back into it through the master `master`. A witness, or a machine
    /// without data, joins as a new member.
    pub async fn rejoin(&mut self, number: usize, master: usize) -> Result<()> {
        if self.is_witness(number) || !self.members[number].data().exists() {
            self.wipe(number).await?;
            self.join(number, master).await?;
            return self.await_response(number, START_LIMIT).await;
        }
        self.members[number].kill().await?;
        let join = format!("--join=https://{}:{API_PORT}", self.address(master));
        self.recover(number, &["rejoin", &join]).await
    }

    pub async fn rejoin_all(&mut self, master: usize) -> Result<()> {
        for other in (0..self.members.len()).filter(|other| *other != master) {
            self.rejoin(other, master).await?;
        }
        Ok(())
    }

    /// Creates the continuous backup directory that all masters share, and returns the `--continuous-backup-dir` flag that points to it.
    pub fn backup_flag(&self) -> Result<String> {
        let folder = std::path::absolute(self.folder().join("backup"))?;
        std::fs::create_dir_all(&folder)?;
        Ok(format!("--continuous-backup-dir={}", folder.display()))
    }

    /// Returns the cluster ids of the datastores that have a snapshot in the continuous backup. Each begins its timeline with one.
    pub fn backup_writers(&self) -> Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for entry in std::fs::read_dir(self.folder().join("backup/continuous/snapshots"))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            ids.extend(name.strip_suffix(".snapshot").and_then(|stem| stem.split('_').nth(1)).map(str::to_owned));
        }
        Ok(ids)
    }

    pub fn server_token_flag(&self) -> Result<String> {
        let token = std::fs::read_to_string(self.members[0].data().join("server/token"))?;
        Ok(format!("--token={}", token.trim()))
    }

    /// Restores a snapshot and starts it as a copy of the cluster, on a master with a name and an address that no existing master has.
    /// `commands` are the subcommands of `xebec cluster` that run first. Returns the number of the copy's host, and its process.
    pub async fn start_copy(&self, snapshot: &Path, commands: &[&str]) -> Result<(usize, Member)> {
        let (host, program) = (self.agent_host(self.agents.len()), self.program(&self.members[0]));
        let mut copy = Member::new("copy".to_owned(), std::path::absolute(self.folder().join("copy"))?);
        std::fs::create_dir_all(&copy.folder)?;
        for &name in commands {
            let mut command = self.network.command(host, program);
            command.args(["cluster", name]);
            if name == "restore" {
                command.arg(self.server_token_flag()?).arg(snapshot).arg("--test-copy");
            }
            output_async(command.arg("--data-dir").arg(copy.data())).await?;
        }
        copy.arguments = self.server_arguments(&copy, host);
        copy.arguments.push(self.backup_flag()?);
        copy.start(self.network.command(host, program))?;
        Ok((host, copy))
    }
}
