//! The server token, which is created with the cluster, is the same on all masters, and never expires. Together with a snapshot it is
//! enough to recover a lost cluster, because the store holds the CAs and keys encrypted with it. It cannot be used to join.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use file_util::atomic_file::write_private;
use file_util::text_file;
use health::Health;

use crate::join_token::{BootstrapToken, JoinToken};

/// The file in `DATA_DIR/server` that stores the server token.
pub const FILE: &str = "token";
/// An empty file in `DATA_DIR/server` that says that this master's token has failed to decrypt the stored keys. The operator deletes it.
pub const CHANGED: &str = "token-changed";
const CHECK_PERIOD: Duration = Duration::from_secs(10);

/// Reads the server token, if its file exists.
pub fn read(server: &Path) -> Result<Option<JoinToken>> {
    let path = server.join(FILE);
    match text_file::read(&path) {
        Ok(text) => text.parse().map(Some).with_context(|| format!("{} does not contain a token", path.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Reads the server token, and fails if there is none.
pub fn require(server: &Path) -> Result<JoinToken> {
    read(server)?.with_context(|| {
        format!(
            "{} is missing: copy it from another master or from your backup. If no copy is left, run `xebec cluster reset`, because \
             only a sole master makes a new server token",
            server.join(FILE).display()
        )
    })
}

/// Keeps the health check `server-token` of the master in `server` up to date. Runs until it is dropped.
pub async fn monitor(server: PathBuf, health: Health) {
    let fix = "put the saved token into DATA_DIR/server/token on every master and restart them, or save the new one; then take a \
               snapshot, and delete DATA_DIR/server/token-changed";
    let check = health.check("server-token", fix);
    loop {
        let cause = "the server token has changed, so the one that you have saved may not decrypt new snapshots";
        match read(&server) {
            Ok(Some(_)) => check.record_causes(server.join(CHANGED).exists().then_some(cause)),
            Ok(None) | Err(_) => check.fail_with_fix(
                "DATA_DIR/server/token is missing or unreadable, and this master needs it to apply rotations and to start",
                "copy it from another master or from your backup",
            ),
        }
        tokio::time::sleep(CHECK_PERIOD).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn missing_or_damaged_server_token_is_reported_until_it_is_back() {
        let (server, health) = (tempfile::tempdir().unwrap(), Health::default());
        tokio::spawn(monitor(server.path().to_owned(), health.clone()));
        let token = JoinToken { ca_hash: [1; 32], bootstrap: BootstrapToken::random() }.to_string();
        for (content, problems) in [(None, 1), (Some(token.as_str()), 0), (Some("damaged"), 1)] {
            if let Some(content) = content {
                std::fs::write(server.path().join(FILE), content).unwrap();
            }
            tokio::time::sleep(2 * CHECK_PERIOD).await;
            assert_eq!(health.problems().len(), problems, "{content:?}");
        }
    }
}
