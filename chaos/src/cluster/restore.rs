//! All masters go back to a snapshot while the nodes keep running, by the commands of docs/backups.md.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{API_PORT, Cluster, START_LIMIT};

impl Cluster {
    /// Returns the file.
    pub async fn save_snapshot(&self, master: usize) -> Result<PathBuf> {
        let file = std::path::absolute(self.folder().join("snapshot"))?;
        let name = file.display().to_string();
        self.xebec(master, &["snapshot", "save", &name]).await?;
        Ok(file)
    }

    /// One master is restored; the others are killed, and join it.
    pub async fn restore(&mut self, master: usize, snapshot: &Path) -> Result<()> {
        for member in &mut self.members {
            member.kill().await?;
        }
        let name = snapshot.display().to_string();
        self.xebec(master, &["cluster", "restore", &name]).await?;
        self.start_member(master)?;
        self.await_response(master, START_LIMIT).await?;
        let join = format!("--join=https://{}:{API_PORT}", self.address(master));
        for other in (0..self.members.len()).filter(|other| *other != master) {
            self.xebec(other, &["cluster", "rejoin", &join]).await?;
            self.start_member(other)?;
            self.await_response(other, START_LIMIT).await?;
        }
        Ok(std::fs::remove_file(snapshot)?)
    }
}
