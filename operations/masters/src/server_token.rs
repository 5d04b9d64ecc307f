//! The server token, which is created with the cluster, is the same on all masters, and never expires. Together with a snapshot it is
//! enough to recover a lost cluster, because the store holds the CAs and keys encrypted with it. It cannot be used to join.

use std::path::Path;

use anyhow::{Context, Result};
use file_util::atomic_file::write_private;
use file_util::text_file;

use crate::join_token::{BootstrapToken, JoinToken};

/// The file in `DATA_DIR/server` that stores the server token.
pub const FILE: &str = "token";

/// Reads the server token, if its file exists.
pub fn read(server: &Path) -> Result<Option<JoinToken>> {
    let path = server.join(FILE);
    match text_file::read(&path) {
        Ok(text) => text.parse().map(Some).with_context(|| format!("{} does not contain a token", path.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Reads the server token, or creates it if there is none.
pub fn read_or_create(server: &Path) -> Result<JoinToken> {
    if let Some(token) = read(server)? {
        return Ok(token);
    }
    let ca = server.join("tls/ca.crt");
    let ca = std::fs::read(&ca).with_context(|| format!("cannot read {}", ca.display()))?;
    let token = JoinToken { ca_hash: node::pem_key_hash(&ca)?, bootstrap: BootstrapToken::random() };
    write_private(&server.join(FILE), format!("{token}\n").as_bytes())?;
    Ok(token)
}
