//! Manages the key and certificate of the witness, a voting member of the store that is not a master. They are replaced at every start and
//! every week. The witness may run on a device such as a router, whose clock cannot be relied on to tell when they expire.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use file_util::atomic_file;
use file_util::text_file;
use health::{Check, Health};
use pki::{WitnessKey, not_after};
use tokio::time::Instant;

use super::JOIN_AGAIN;

/// The file in `DATA_DIR/witness` that holds the certificate, its key, and the store's peer CA.
pub const FILE: &str = "peer.pem";
pub const CA_FILE: &str = "peer-ca.crt";
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
/// The delay after which an unanswered certificate request is repeated.
const RETRY: Duration = Duration::from_secs(60);

pub struct Certificate {
    path: PathBuf,
    not_after: SystemTime,
    next_request: Instant,
    pending: Option<WitnessKey>,
    check: Check,
}

impl Certificate {
    pub fn load(folder: &Path, health: &Health) -> Result<Self> {
        let path = folder.join(FILE);
        let unusable = || format!("cannot read {}; if it is lost, {JOIN_AGAIN}", path.display());
        let pem = text_file::read(&path).with_context(unusable)?;
        Ok(Self {
            not_after: not_after(&pem).with_context(unusable)?,
            path,
            next_request: Instant::now(),
            pending: None,
            check: health.check("certificates", "make the directory writable, or free space on its disk"),
        })
    }

    /// Advances the renewal of the witness's certificate. If `issued` returns a certificate that matches the pending certificate request,
    /// it is saved. Returns the certificate request that is pending afterwards, if any.
    pub fn renew(&mut self, issued: impl FnOnce() -> Option<String>) -> Option<String> {
        match self.advance(issued) {
            Err(error) => self.check.fail(format_args!("{error:#}")),
            Ok(()) if self.not_after < SystemTime::now() + 4 * WEEK => self.check.fail_with_fix(
                "this witness's certificate has expired, or will within four weeks",
                format_args!("check the clocks here and on the masters; if they are right, {JOIN_AGAIN}"),
            ),
            Ok(()) => self.check.pass(),
        }
        self.pending.as_ref().map(|key| key.request.clone())
    }

    fn advance(&mut self, issued: impl FnOnce() -> Option<String>) -> Result<()> {
        if let Some(pem) = self.pending.as_ref().and_then(|key| key.with_certificate(&issued()?)) {
            // A master whose clock is behind must not shorten its life.
            if let Some(end) = not_after(&pem).filter(|end| *end >= self.not_after) {
                atomic_file::write_private(&self.path, pem)?;
                self.not_after = end;
                tracing::info!("renewed this witness's certificate");
            }
            (self.pending, self.next_request) = (None, Instant::now() + WEEK);
        } else if self.next_request <= Instant::now() {
            self.pending = Some(WitnessKey::generate()?);
            self.next_request = Instant::now() + RETRY;
        }
        Ok(())
    }
}
