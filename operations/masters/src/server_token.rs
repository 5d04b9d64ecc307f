//! The server token: made with the cluster, the same on all masters, valid forever. With a snapshot it is all that a lost
//! cluster needs: CAs and keys are in the store under it. It joins nobody.

use std::path::Path;

use anyhow::{Context, Result};
use file_util::atomic_file::write_private;
use file_util::text_file;

use crate::join_token::{BootstrapToken, JoinToken};

/// Where it is kept below `DATA_DIR/server`.
pub const FILE: &str = "token";

/// The token, if there is one.
pub fn read(server: &Path) -> Result<Option<JoinToken>> {
    let path = server.join(FILE);
    match text_file::read(&path) {
        Ok(text) => text
            .parse()
            .map(Some)
            .with_context(|| format!("{} does not contain a token", path.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// The token; made if there is none.
pub fn read_or_create(server: &Path) -> Result<JoinToken> {
    if let Some(token) = read(server)? {
        return Ok(token);
    }
    let ca = server.join("tls/ca.crt");
    let ca = std::fs::read(&ca).with_context(|| format!("cannot read {}", ca.display()))?;
    let token = JoinToken {
        ca_hash: node::pem_key_hash(&ca)?,
        bootstrap: BootstrapToken::random(),
    };
    write_private(&server.join(FILE), format!("{token}\n").as_bytes())?;
    Ok(token)
}
