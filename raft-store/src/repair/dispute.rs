//! The marker file that records that the members' data hashes differ and that no majority has confirmed this member's data. While the file
//! exists, even after a restart, no other member is given a copy of this data before the next comparison of hashes.
//!
//! The file is stored in the folder of the state database, so a repair, which replaces that folder, removes it. Older versions would reject
//! an unknown file in the data directory itself. The file holds the member's ID, because after a cluster reset the same state belongs to a
//! member with another ID.

use std::path::PathBuf;
use std::{fs, io};

use super::Repairs;

impl Repairs {
    /// Returns whether an earlier run of this member found that its data hash differs from another member's, and no majority has confirmed
    /// its data since. A record that cannot be read counts. It does blocking file I/O.
    pub fn has_dispute(&self) -> bool {
        match fs::read(self.dispute_file()) {
            Err(error) => error.kind() != io::ErrorKind::NotFound,
            Ok(recorded) => {
                serde_json::from_slice(&recorded).ok().is_none_or(|id: u64| id == self.data_dir.identity.member_id)
            }
        }
    }

    /// Records on disk that a dispute, in which the members' hashes of the data disagree, has begun or ended. It blocks on file I/O.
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
