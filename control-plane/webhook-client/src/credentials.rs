//! The credentials that the API server presents to admission webhooks: the users of a kubeconfig, each named for the servers that it is for.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/webhook/authentication.go`.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use config_files::{ConfigError, parse, read};
use parking_lot::Mutex;
use reqwest::header::HeaderValue;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use tokio::time::Instant;

use crate::kubeconfig::User;
use crate::webhook::RELOAD_AFTER;

#[derive(Clone)]
struct Presented {
    identity: Option<Arc<dyn ResolvesClientCert>>,
    authorization: Option<HeaderValue>,
}

struct Users {
    by_name: HashMap<String, Presented>,
    /// The user of the current context, which is for all other servers.
    current: String,
    read_at: Instant,
}

/// The users of a kubeconfig. Its files are read again from time to time, so that renewed credentials take effect. Cheap to clone.
#[derive(Clone)]
pub struct Credentials {
    file: Arc<PathBuf>,
    users: Arc<Mutex<Users>>,
}

impl Users {
    fn load(file: &Path) -> Result<Self, ConfigError> {
        let document = parse(&read(file)?)?;
        let list = |name: &str| document[name].as_array().into_iter().flatten();
        let mut by_name = HashMap::new();
        for entry in list("users") {
            let user = User::named(&document, &entry["name"], file)?;
            let presented = Presented { identity: user.identity(file)?, authorization: user.authorization()? };
            by_name.insert(entry["name"].as_str().unwrap_or_default().to_owned(), presented);
        }
        let context = list("contexts").find(|entry| entry["name"] == document["current-context"]);
        let current = context.and_then(|entry| entry["context"]["user"].as_str()).unwrap_or_default().to_owned();
        Ok(Self { by_name, current, read_at: Instant::now() })
    }
}

/// Returns the names of the users that may be for `HOST:PORT`, the most specific first.
fn names(authority: &str) -> impl Iterator<Item = String> {
    let with_wildcards = |target: &str| {
        let wildcards = target.match_indices('.').map(|(at, _)| format!("*{}", &target[at..]));
        Vec::from_iter(std::iter::once(target.to_owned()).chain(wildcards))
    };
    std::iter::once(authority).chain(authority.strip_suffix(":443")).flat_map(with_wildcards).chain(["*".to_owned()])
}

impl Credentials {
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        let users = Users::load(file).map_err(|error| error.in_file(file))?;
        Ok(Self { file: Arc::new(file.to_owned()), users: Arc::new(Mutex::new(users)) })
    }

    fn of(&self, authority: &str) -> Option<Presented> {
        let mut users = self.users.lock();
        if users.read_at.elapsed() > RELOAD_AFTER {
            users.read_at = Instant::now();
            match Users::load(&self.file) {
                Ok(current) => *users = current,
                Err(error) => {
                    tracing::warn!(%error, "failed to reload the credentials for webhooks; keeping the last valid ones")
                }
            }
        }
        names(authority).chain([users.current.clone()]).find_map(|name| users.by_name.get(&name).cloned())
    }

    /// Returns the header `Authorization` for the server at `HOST:PORT`.
    pub fn authorization(&self, authority: &str) -> Option<HeaderValue> {
        self.of(authority)?.authorization
    }

    /// Returns the source of the client certificate for the server at `HOST:PORT`.
    pub fn identity(&self, authority: String) -> Arc<dyn ResolvesClientCert> {
        Arc::new(Identity { all: self.clone(), authority })
    }
}

struct Identity {
    all: Credentials,
    authority: String,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the client certificate for {}", self.authority)
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.all.of(&self.authority)?.identity?.resolve(issuers, schemes)
    }

    fn has_certs(&self) -> bool {
        self.all.of(&self.authority).is_some_and(|presented| presented.identity.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_gets_the_credentials_of_the_most_specific_user() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let users = ["a.b.svc", "a.b.svc:8443", "*.b.svc", "*.svc:443", "rest"]
            .map(|name| format!("{{name: '{name}', user: {{token: '{name}'}}}}"));
        let text = format!(
            "current-context: c\ncontexts: [{{name: c, context: {{user: rest}}}}]\nusers: [{}]",
            users.join(", ")
        );
        std::fs::write(&file, text).unwrap();
        let credentials = Credentials::load(file.path()).unwrap();
        for (server, user) in [("a.b.svc:8443", "a.b.svc:8443"), ("a.b.svc:443", "*.svc:443"), ("c.b.svc:9443", "rest")]
        {
            assert_eq!(credentials.authorization(server).unwrap(), format!("Bearer {user}"));
        }
    }
}
