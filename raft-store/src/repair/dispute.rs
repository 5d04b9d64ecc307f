//! The file that records a dispute about hashes, so that a restart gives no member a copy of the data before the next comparison.
//!
//! It is stored in the folder of the disputed state, so a repair removes it. Older versions would refuse it in the
//! data directory itself. It holds the member's id, because a reset gives the state to another member.

use std::path::PathBuf;
use std::{fs, io};

use super::Repairs;

impl Repairs {
    /// Whether an earlier process found that hashes differ, and no majority has confirmed the data since. Blocks.
    pub fn has_dispute(&self) -> bool {
        let recorded = fs::read(self.dispute_file()).unwrap_or_default();
        serde_json::from_slice(&recorded).ok() == Some(self.data_dir.identity.member_id)
    }

    /// Records that a dispute has begun or ended. Blocks.
    pub fn record_dispute(&self, is_disputed: bool) -> io::Result<()> {
        let (file, member) = (self.dispute_file(), self.data_dir.identity.member_id);
        if is_disputed {
            return self.data_dir.write(&file, &member);
        }
        match fs::remove_file(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn dispute_file(&self) -> PathBuf {
        self.data_dir.state().join("dispute.json")
    }
}
