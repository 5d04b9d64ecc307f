//! The API under `/xebec/certificates`. GET lists this master's CAs and keys. POST either rotates them on all masters at once, or reissues
//! this master's own certificates. The API is meant for administrators, so no default role names its path.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

use api_machinery::{Reason, Status};
use api_server::{Extension, ExtensionRequest};
use dyn_async::dyn_async;
use http::Method;
use jiff::Timestamp;
use pki::{Pki, Rotated, RotationError, RotationStep, rotate};
use serde_json::{Value, json};

use super::keys::{Current, Keys};

pub const PATH: &str = "/xebec/certificates";

/// The handler of `/xebec/certificates`, which lists and rotates this master's CAs and keys and reissues its certificates.
pub struct CertificatesApi {
    pub keys: Keys,
    pub pki: Pki,
}

#[dyn_async]
impl Extension for CertificatesApi {
    fn path(&self) -> &'static str {
        PATH
    }

    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status> {
        let parts: Vec<&str> = request.rest.split('/').filter(|p| !p.is_empty()).collect();
        match (request.method, parts.as_slice()) {
            (&Method::GET, []) => self.status(),
            (&Method::POST, ["leaves"]) => {
                self.pki.issue_again().map_err(Status::internal_error)?;
                tracing::info!("reissued this master's certificates");
                self.status()
            }
            (&Method::POST, [what, step]) => {
                let what = match *what {
                    "ca" => Rotated::Ca,
                    "service-account-key" => Rotated::ServiceAccountKey,
                    _ => return Err(Status::no_such_path()),
                };
                let step = match *step {
                    "begin" => RotationStep::Begin,
                    "revert" => RotationStep::Revert,
                    "finish" => RotationStep::Finish,
                    _ => return Err(Status::no_such_path()),
                };
                self.rotate(what, step).await
            }
            (_, [] | ["leaves"] | [_, _]) => Err(Status::method_not_allowed()),
            _ => Err(Status::no_such_path()),
        }
    }
}

impl CertificatesApi {
    fn status(&self) -> Result<Value, Status> {
        let mut status = serde_json::to_value(self.pki.rotation()).map_err(Status::internal_error)?;
        let files = expiries(self.keys.server()).into_iter();
        status["files"] = files.map(|(name, end)| json!({"name": name, "notAfter": end.as_second()})).collect();
        Ok(status)
    }

    async fn rotate(&self, what: Rotated, step: RotationStep) -> Result<Value, Status> {
        let unavailable = |error| Status::service_unavailable(format!("{error:#}"));
        loop {
            let Current { mut keys, revision, .. } = self.keys.settled().await.map_err(unavailable)?;
            keys.bundle.set_rotated(&rotate(&keys.bundle.rotated(), what, step, SystemTime::now()).map_err(refused)?);
            if self.keys.put(&keys, revision, None).await.map_err(unavailable)? {
                break;
            }
        }
        tracing::info!(?what, ?step, "rotated the cluster's CA or service-account key");
        // This master applies the change as all do; the response shows the state after it.
        self.keys.current().await.map_err(unavailable)?;
        self.status()
    }
}

/// Returns the expiry of each certificate and CA of the master in `server`, by a name such as `etcd/peer-ca`.
pub fn expiries(server: &Path) -> BTreeMap<String, Timestamp> {
    let tls = &server.join("tls");
    let folders = [tls.to_owned(), tls.join("etcd")].into_iter().flat_map(std::fs::read_dir);
    let files = folders.flatten().flatten().filter_map(|entry| {
        let path = entry.path();
        let name = path.strip_prefix(tls).ok()?.to_str()?.strip_suffix(".crt")?;
        let (_, pem) = x509_parser::pem::parse_x509_pem(&std::fs::read(&path).ok()?).ok()?;
        let not_after = pem.parse_x509().ok()?.validity().not_after.timestamp();
        Some((name.to_owned(), Timestamp::from_second(not_after).ok()?))
    });
    files.collect()
}

fn refused(error: RotationError) -> Status {
    match error {
        RotationError::Missing(_) | RotationError::Pki(_) => Status::internal_error(error),
        error => Status::new(409, Reason::Conflict, error.to_string()),
    }
}
