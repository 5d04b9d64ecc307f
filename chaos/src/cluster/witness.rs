//! Runs a member as a witness (`xebec witness`), which serves no API.

use std::ops::Range;

use anyhow::Result;

use super::{API_PORT, Cluster};

impl Cluster {
    /// Returns the indexes of the members that serve clients, which are all but the witness.
    pub fn serving(&self) -> Range<usize> {
        0..self.members.len() - usize::from(self.setting.witness)
    }

    pub fn is_witness(&self, number: usize) -> bool {
        !self.serving().contains(&number)
    }

    /// Replaces the cluster's last member: with a witness if `by_witness` is set, and otherwise with a master.
    pub async fn replace_last_member(&mut self, by_witness: bool) -> Result<()> {
        self.setting.witness = by_witness;
        self.replace_master(self.members.len() - 1).await
    }

    pub(super) async fn set_witness_arguments(&mut self, number: usize, master: usize) -> Result<()> {
        let token = self.token(master, "witness").await?;
        self.members[number].arguments = vec![
            "witness".to_owned(),
            format!("--data-dir={}", self.members[number].data().display()),
            format!("--node-name={}", self.members[number].name),
            format!("--advertise-address={}", self.address(number)),
            format!("--join=https://{}:{API_PORT}", self.address(master)),
            format!("--token={token}"),
        ];
        Ok(())
    }

    /// Checks that the witness is healthy, which it is only while it votes and has caught up.
    pub(super) async fn witness_responds(&self, number: usize) -> Result<()> {
        self.xebec(number, &["status"]).await.map(drop)
    }
}
