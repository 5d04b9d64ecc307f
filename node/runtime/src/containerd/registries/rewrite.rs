//! Applies the `rewrite` rules of a registry mirror, which containerd's configuration cannot express. containerd is pointed at a server on
//! loopback, which redirects each request to the rewritten repository at the mirror. Images and passwords do not pass through that server
//! (ADR 0103).

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::response::Redirect;
use http::{StatusCode, Uri};
use parking_lot::Mutex;
use regex::Regex;
use sha2::{Digest, Sha256};
use tokio::task::JoinSet;

/// The reason why the `rewrite` rules of a registry mirror cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(in crate::containerd) enum RewriteError {
    #[error("{0:?} is not a regular expression")]
    Pattern(String),
    #[error("{0:?} is not a repository with references to groups, such as \"copies/$1\"")]
    Replacement(String),
    #[error("cannot listen on loopback: {0}")]
    Listen(#[from] io::Error),
}

struct Route {
    /// The URL of the registry mirror's API.
    endpoint: String,
    rules: Vec<(Regex, String)>,
}

/// The registry mirrors, with their `rewrite` rules, to which the loopback server redirects containerd's requests. The key is the first
/// segment of a request's path.
type Routes = HashMap<String, Route>;

/// The loopback HTTP server that applies the `rewrite` rules of registry mirrors to image pulls. It is started when a rule first needs it,
/// and stops when this value is dropped.
#[derive(Default)]
pub(in crate::containerd) struct Rewriter {
    routes: Arc<Mutex<Routes>>,
    server: Mutex<Option<(SocketAddr, JoinSet<io::Result<()>>)>>,
}

impl Rewriter {
    /// Returns the loopback URL that containerd uses in place of `endpoint`, at which these rewrite rules are applied.
    pub(super) fn url_for(&self, endpoint: &str, rules: &BTreeMap<String, String>) -> Result<String, RewriteError> {
        let key = hex::encode(&Sha256::digest(format!("{endpoint}{rules:?}"))[..8]);
        if !self.routes.lock().contains_key(&key) {
            let route =
                Route { endpoint: endpoint.into(), rules: rules.iter().map(compile).collect::<Result<_, _>>()? };
            self.routes.lock().insert(key.clone(), route);
        }
        Ok(format!("http://{}/{key}", self.address()?))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        let mut server = self.server.lock();
        if let Some((address, _)) = *server {
            return Ok(address);
        }
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let (address, routes) = (listener.local_addr()?, self.routes.clone());
        let router = axum::Router::new().fallback(move |uri: Uri| {
            let redirect = location(&routes.lock(), &uri).map(|url| Redirect::temporary(&url));
            std::future::ready(redirect.ok_or(StatusCode::NOT_FOUND))
        });
        let mut task = JoinSet::new();
        task.spawn(axum::serve(listener, router).into_future());
        *server = Some((address, task));
        Ok(address)
    }
}

fn compile((pattern, replacement): (&String, &String)) -> Result<(Regex, String), RewriteError> {
    let regex = Regex::new(pattern).map_err(|_| RewriteError::Pattern(pattern.clone()))?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._/${}".contains(c);
    if replacement.chars().all(is_allowed) {
        Ok((regex, replacement.clone()))
    } else {
        Err(RewriteError::Replacement(replacement.clone()))
    }
}

/// Returns the URL at a registry mirror to which a request for `/KEY/REPOSITORY/manifests/TAG` or `/KEY/REPOSITORY/blobs/DIGEST` is
/// redirected. `KEY` selects the mirror in `routes`. The repository is rewritten by the first of the mirror's rules that changes it.
fn location(routes: &Routes, uri: &Uri) -> Option<String> {
    let (key, rest) = uri.path().strip_prefix('/')?.split_once('/')?;
    let (rest, reference) = rest.rsplit_once('/')?;
    let (repository, kind) = rest.rsplit_once('/')?;
    let Route { endpoint, rules } = routes.get(key)?;
    let mut results = rules.iter().map(|(regex, replacement)| regex.replace_all(repository, replacement));
    let repository = results.find(|result| result != repository).unwrap_or(repository.into());
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    Some(format!("{endpoint}/{repository}/{kind}/{reference}{query}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn registry_mirror_rewrite_rules_change_only_matching_repositories() {
        let rules = [("^vendor/(.*)", "copies/v/$1"), ("^library/", "")];
        let rules = rules.map(|(from, to)| (from.to_owned(), to.to_owned())).into();
        let rewriter = Rewriter::default();
        let url = rewriter.url_for("https://m/v2", &rules).unwrap();
        assert_eq!(rewriter.url_for("https://m/v2", &rules).unwrap(), url);
        for (request, expected) in [
            ("vendor/a/b/manifests/1?ns=r", Some("copies/v/a/b/manifests/1?ns=r")),
            ("library/a/blobs/sha256:0", Some("a/blobs/sha256:0")),
            ("other/vendor/a/manifests/1", Some("other/vendor/a/manifests/1")),
            ("manifests", None),
        ] {
            let found = location(&rewriter.routes.lock(), &format!("{url}/{request}").parse().unwrap());
            assert_eq!(found, expected.map(|path| format!("https://m/v2/{path}")));
        }
    }
}
