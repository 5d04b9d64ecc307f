//! Determines which of the objects that the node has saved for offline operation an API request asks for. It does no I/O.

use http::{Method, Uri};
use serde_json::Value;

/// The resources whose objects the node saves for use while no master is reachable. VolumeAttachments, CSIDrivers and ResourceClaims are
/// left out on purpose, because the volumes or devices that a saved copy gives access to may have been assigned to another node since.
const RESOURCES: [&str; 5] = ["configmaps", "secrets", "persistentvolumeclaims", "persistentvolumes", "runtimeclasses"];
/// The path and the store key of the list of all ClusterTrustBundles. It is stored whole, because pods select bundles by their labels.
pub const TRUST_BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
/// The placeholder that a list response has as its resourceVersion if the node is offline and serves the list from its own stored objects.
pub(crate) const REPLAYED: &str = "offline";
/// The prefix of the keys under which pods' tokens and certificates are saved in the node's offline store. Other objects are keyed by their
/// API path, but these have none.
const TOKENS: &str = "tokens/";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    /// A list request that the offline store can handle. It either selects one object by its name, or lists all ClusterTrustBundles.
    List,
    /// A watch request that continues from a list which a master answered, as opposed to a list from the node's offline store.
    Watch,
    /// A watch request that continues from a list which the node's offline store answered, as opposed to a list from a master.
    WatchReplayed,
    CreateToken,
}

/// Returns the verb of an API request and the store key of its object, or `None` if the request is not about a stored object.
pub(crate) fn classify(method: &Method, uri: &Uri, body: &[u8]) -> Option<(Verb, String)> {
    let segments: Vec<&str> = uri.path().split('/').collect();
    let (["", "api", _, rest @ ..] | ["", "apis", _, _, rest @ ..]) = segments.as_slice() else {
        return None;
    };
    let (["namespaces", _, rest @ ..] | rest) = rest;
    let parameter = |name: &str| {
        let mut pairs = url::form_urlencoded::parse(uri.query()?.as_bytes());
        Some(pairs.find(|(key, _)| key == name)?.1)
    };
    let list_verb = || match (parameter("watch"), parameter("resourceVersion").as_deref()) {
        (None, _) => Verb::List,
        (Some(_), Some(REPLAYED)) => Verb::WatchReplayed,
        (Some(_), _) => Verb::Watch,
    };
    match (method.as_str(), rest) {
        ("GET", _) if uri.path() == TRUST_BUNDLES => Some((list_verb(), TRUST_BUNDLES.to_owned())),
        ("POST", ["serviceaccounts", _, "token"]) => Some((Verb::CreateToken, token_key(body)?)),
        ("GET", [resource, _]) if RESOURCES.contains(resource) => Some((Verb::Get, uri.path().to_owned())),
        ("GET", [resource]) if RESOURCES.contains(resource) => {
            let selector = parameter("fieldSelector")?;
            let name = selector.strip_prefix("metadata.name=")?;
            Some((list_verb(), format!("{}/{name}", uri.path())))
        }
        _ => None,
    }
}

fn token_key(body: &[u8]) -> Option<String> {
    let spec = &serde_json::from_slice::<Value>(body).ok()?["spec"];
    let pod = spec["boundObjectRef"]["uid"].as_str()?;
    let (seconds, audiences) = (&spec["expirationSeconds"], &spec["audiences"]);
    Some(format!("{TOKENS}{pod}/{seconds}/{audiences}"))
}

/// Returns the key of the certificate and private key that a pod has for one source of a projected volume.
pub fn certificate_key(pod_uid: &str, volume: &str, source: usize) -> String {
    format!("{TOKENS}{pod_uid}/certificate/{volume}/{source}")
}

/// The uid of the pod whose service-account token or certificate is stored under this key.
pub fn pod_of_token(key: &str) -> Option<&str> {
    key.strip_prefix(TOKENS)?.split('/').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_store_keeps_only_gets_of_single_objects_of_selected_resources() {
        let table = [
            ("GET /api/v1/persistentvolumes/a", true),
            ("GET /apis/node.k8s.io/v1/runtimeclasses/a", true),
            ("GET /api/v1/namespaces/namespaces/secrets/token", true),
            ("GET /api/v1/namespaces/n/secrets", false),
            ("GET /api/v1/namespaces/secrets/pods/a", false),
            ("GET /apis/storage.k8s.io/v1/volumeattachments/a", false),
            ("GET /apis/storage.k8s.io/v1/csidrivers/a", false),
            ("PATCH /api/v1/persistentvolumes/a", false),
            ("GET /version", false),
        ];
        for (line, is_stored) in table {
            let (method, path) = line.split_once(' ').unwrap();
            let found = classify(&method.parse().unwrap(), &path.parse().unwrap(), b"");
            assert_eq!(found, is_stored.then(|| (Verb::Get, path.into())), "{line}");
        }
    }
}
