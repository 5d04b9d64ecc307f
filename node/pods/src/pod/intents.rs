//! Stores a pod's [`Intents`], the container operations that the agent has begun, in the pod's directory. A restarted agent can then
//! complete them, whereas the kubelet forgets them. The file is not synced: a missing or damaged one counts as empty, and earlier versions
//! ignore it.

use std::io;
use std::path::Path;

use crate::observed::Intents;

const FILE_NAME: &str = "intents.json";
const DRAFT_NAME: &str = "intents.json.part";

pub(super) fn read(directory: &Path) -> Intents {
    let text = std::fs::read(directory.join(FILE_NAME)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

pub(super) fn write(directory: &Path, intents: &Intents) -> io::Result<()> {
    let draft = directory.join(DRAFT_NAME);
    std::fs::write(&draft, serde_json::to_vec(intents)?)?;
    std::fs::rename(draft, directory.join(FILE_NAME))
}
