//! Tracks the addresses of the cluster's API servers. The agent watches them, so that it needs no load balancer in front of them. It also
//! keeps them in a file, so that it can reach the other servers if it starts while its configured server is down.
//!
//! The file has one URL per line. It is best effort: if it cannot be read or written, no servers are known from it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use file_util::atomic_file;
use node_core::api::Servers;
use node_network::ServiceCache;

/// The namespace of the Service `kubernetes`, which leads to the API servers.
const NAMESPACE: &str = "default";
const NAME: &str = "kubernetes";
/// The retry delay after the file of known servers could not be written.
const RETRY: Duration = Duration::from_secs(30);

/// Keeps `servers` and `file` in sync with the endpoints of the Service `kubernetes`.
pub(crate) async fn watch(services: Arc<ServiceCache>, servers: Servers, file: Option<PathBuf>) {
    let mut progress = services.progress();
    // Also if the cluster names only the configured server: the next start may be given another.
    let mut unsaved = true;
    loop {
        // First: the cache may have been filled before this began, and then nothing changes any more.
        let found = endpoints(&services);
        unsaved |= !found.is_empty() && servers.learn(found);
        if unsaved {
            unsaved = file.as_ref().is_some_and(|file| !write(file, &servers.urls()));
        }
        tokio::select! {
            changed = progress.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if unsaved => {}
        }
    }
}

/// Returns the current endpoints of the Service `kubernetes`.
fn endpoints(services: &ServiceCache) -> Vec<(IpAddr, u16)> {
    let mut found = Vec::new();
    for slice in services.state().slices(&(NAMESPACE.to_owned(), NAME.to_owned())) {
        let mut ports = slice.ports.iter();
        let Some(port) = ports.find(|port| port.name == "https") else {
            continue;
        };
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.ready);
        found.extend(ready.map(|endpoint| (endpoint.address, port.port)));
    }
    found
}

/// Reads the URLs of the known API servers from the file; empty if there is no file.
pub(crate) fn read(path: &Path) -> Vec<String> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to read the list of API servers");
            String::new()
        }
    };
    text.lines().map(str::to_owned).collect()
}

/// Replaces the file of known API servers, and returns whether that succeeded.
fn write(path: &Path, servers: &[String]) -> bool {
    let written = atomic_file::write(path, servers.join("\n") + "\n", 0o644);
    if let Err(error) = &written {
        let error = health::describe(error);
        tracing::warn!(error, "failed to save the list of API servers");
    }
    written.is_ok()
}

#[cfg(test)]
mod tests {
    use node_network::SliceInfo;

    use super::*;

    fn cache(master: &str) -> ServiceCache {
        let slice = serde_json::json!({
            "metadata": {"namespace": NAMESPACE, "name": NAME, "labels": {"kubernetes.io/service-name": NAME}},
            "addressType": "IPv4",
            "ports": [{"name": "https", "port": 6443}],
            "endpoints": [{"addresses": [master]}],
        });
        let slice = serde_json::from_value(slice).unwrap();
        let cache = ServiceCache::empty();
        cache.change(|state| assert!(state.apply_slice(SliceInfo::from_api(&slice).unwrap())));
        cache
    }

    #[tokio::test]
    async fn api_servers_already_in_the_service_cache_when_the_watch_starts_are_added_and_saved() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("servers");
        let servers = Servers::parse(&["https://10.0.0.1:6443".to_owned()]).unwrap();
        let services = Arc::new(cache("10.0.0.2"));
        futures::FutureExt::now_or_never(watch(services, servers.clone(), Some(path.clone())));
        let all = ["https://10.0.0.2:6443", "https://10.0.0.1:6443"];
        assert_eq!(servers.urls(), all);
        assert_eq!(read(&path), all);
    }

    #[test]
    fn saved_api_servers_are_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("servers");
        assert!(read(&path).is_empty());
        let servers = ["https://10.0.0.1:6443", "https://[fd00::1]:6444"].map(str::to_owned);
        write(&path, &servers);
        assert_eq!(read(&path), servers);
        write(&path, &servers[1..]);
        assert_eq!(read(&path), servers[1..]);
    }
}
