//! The checkpoint of exclusive CPUs, so that containers keep theirs across a restart of the agent.
//!
//! It is replaced atomically. If it is missing or damaged, the pods are just assigned CPUs again, perhaps different ones.
//!
//! Upstream: `pkg/kubelet/cm/cpumanager/state`.

use std::io;
use std::path::Path;

use file_util::atomic_file;
use serde::{Deserialize, Serialize};

use super::CpuSet;
use super::policy::Assignments;

pub const FILE_NAME: &str = "cpu_manager_state";

/// The CPU manager's checkpoint, with the kubelet's fields but without its checksum. Only `entries` is read.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Checkpoint {
    policy_name: String,
    default_cpu_set: CpuSet,
    entries: Assignments,
}

pub fn read(path: &Path) -> Assignments {
    let parse = |text: Vec<u8>| Ok(serde_json::from_slice::<Checkpoint>(&text)?);
    match std::fs::read(path).and_then(parse) {
        Ok(checkpoint) => checkpoint.entries,
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, path = %path.display(), "failed to read the CPU manager's checkpoint; assigning CPUs again");
            }
            Assignments::new()
        }
    }
}

pub fn write(path: &Path, shared_pool: CpuSet, entries: Assignments) -> io::Result<()> {
    let checkpoint = Checkpoint { policy_name: "static".into(), default_cpu_set: shared_pool, entries };
    Ok(atomic_file::write(path, serde_json::to_vec(&checkpoint)?, 0o644)?)
}
