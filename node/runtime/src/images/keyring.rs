//! Credentials for image registries in Docker's format, chosen by host and path as the kubelet does. This module does no I/O.
//!
//! Upstream: `pkg/credentialprovider/keyring.go`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use k8s_cri::v1::AuthConfig;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The registry of an image whose name has no registry.
const DEFAULT_REGISTRY: &str = "docker.io";
/// The host names under which a Docker configuration may list the credentials for the default registry, Docker Hub.
const DEFAULT_KEYS: [&str; 2] = ["index.docker.io", "registry-1.docker.io"];

/// A credential for a registry, and the Secret that it comes from.
#[derive(Debug, Clone, PartialEq)]
pub struct Credential {
    pub auth: AuthConfig,
    /// The hash of the user and password. Credentials with equal hashes give access to the same images.
    pub hash: String,
    /// The uid of the credential's source: either an image pull Secret, or the service account for which a credential provider returned it.
    /// It is empty for the node's own credentials.
    pub secret: String,
}

/// An image's name as written, without tag and digest.
pub fn repository(image: &str) -> &str {
    let image = image.split('@').next().unwrap_or_default();
    let name = image.rfind('/').map_or(0, |slash| slash + 1);
    match image[name..].find(':') {
        Some(tag) => &image[..name + tag],
        None => image,
    }
}

/// Returns an image's [`full_name`] with its digest, or else its tag, as containerd names it.
pub(super) fn full_reference(image: &str) -> String {
    match (image.split_once('@'), &image[repository(image).len()..]) {
        (Some((_, digest)), _) => format!("{}@{digest}", full_name(image)),
        (None, "") => format!("{}:latest", full_name(image)),
        (None, tag) => full_name(image) + tag,
    }
}

/// Returns an image's name without tag and digest, and with its registry in front. A missing registry or `library/` is filled in as Docker
/// does it.
pub(super) fn full_name(image: &str) -> String {
    let name = repository(image);
    let on_hub = name.strip_prefix("docker.io/").or(name.strip_prefix("index.docker.io/"));
    let name = on_hub.unwrap_or(name);
    match name.split_once('/') {
        Some(_) if on_hub.is_some() => format!("{DEFAULT_REGISTRY}/{name}"),
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => name.to_string(),
        Some(_) => format!("{DEFAULT_REGISTRY}/{name}"),
        None => format!("{DEFAULT_REGISTRY}/library/{name}"),
    }
}

/// Returns the host and path of a registry entry in a Docker configuration, which may be written as a URL. The paths `/v1/` and `/v2/` mean
/// the whole registry.
pub(super) fn key(entry: &str) -> String {
    let rest = entry.strip_prefix("https://").or_else(|| entry.strip_prefix("http://")).unwrap_or(entry);
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let path = if path.starts_with("/v1/") || path.starts_with("/v2/") { &path[3..] } else { path };
    format!("{host}{}", if path == "/" { "" } else { path })
}

/// Returns whether the credentials stored under `key` apply to the image. The image's path must start with the key's path, the ports must
/// be equal, and each dot-separated part of the image's host must match the glob at that position in the key.
pub(super) fn covers(key: &str, image: &str) -> bool {
    let split = |text: &str| -> (Vec<String>, Option<String>, String) {
        let (authority, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let (host, port) = match authority.split_once(':') {
            Some((host, port)) => (host, Some(port.to_string())),
            None => (authority, None),
        };
        let parts = host.split('.').map(str::to_string);
        (parts.collect(), port, path.to_string())
    };
    let ((globs, glob_port, prefix), (parts, port, path)) = (split(key), split(image));
    glob_port == port
        && globs.len() == parts.len()
        && path.starts_with(&prefix)
        && globs.iter().zip(&parts).all(|(glob, part)| matches(glob, part))
}

/// Returns whether `text` matches a glob, in which `*` stands for any characters and `?` for one.
fn matches(glob: &str, text: &str) -> bool {
    let mut rest = glob.chars();
    match rest.next() {
        None => text.is_empty(),
        Some('*') => {
            let mut ends = text.char_indices().map(|(i, _)| i).chain([text.len()]);
            ends.any(|from| matches(rest.as_str(), &text[from..]))
        }
        Some(c) => {
            let mut chars = text.chars();
            chars.next().is_some_and(|t| c == '?' || c == t) && matches(rest.as_str(), chars.as_str())
        }
    }
}

/// The error for a pull Secret whose content is not a Docker configuration.
#[derive(Debug, thiserror::Error)]
#[error("the image pull secret {0} does not hold a valid Docker configuration")]
pub(crate) struct InvalidSecret(String);

/// Returns all registry credentials in the pull `secrets` that match `image`, the most specific first.
pub(crate) fn credentials<'a>(
    image: &str,
    secrets: impl Iterator<Item = &'a Secret>,
) -> Result<Vec<Credential>, InvalidSecret> {
    let mut all = Vec::new();
    for secret in secrets {
        let invalid = || InvalidSecret(secret.metadata.name.clone().unwrap_or_default());
        all.extend(of_secret(secret).ok_or_else(invalid)?);
    }
    Ok(matching(image, all))
}

/// Returns the credentials that apply to `image`, the most specific first. `all` holds each credential with the registry or repository
/// pattern that it is for.
pub(super) fn matching(image: &str, mut all: Vec<(String, Credential)>) -> Vec<Credential> {
    let name = full_name(image);
    all.sort_by(|(a, _), (b, _)| b.cmp(a));
    let found: Vec<Credential> =
        all.iter().filter(|(key, _)| covers(key, &name)).map(|(_, credential)| credential.clone()).collect();
    if !found.is_empty() || !name.starts_with(&format!("{DEFAULT_REGISTRY}/")) {
        return found;
    }
    let of_default = all.into_iter().filter(|(key, _)| DEFAULT_KEYS.contains(&key.as_str()));
    of_default.map(|(_, credential)| credential).collect()
}

/// Returns the credentials in a pull Secret, or `None` if its content is invalid. A Secret that has none of Docker's types holds no
/// credentials.
fn of_secret(secret: &Secret) -> Option<Vec<(String, Credential)>> {
    let (key, has_auths) = match secret.type_.as_deref() {
        Some("kubernetes.io/dockerconfigjson") => (".dockerconfigjson", true),
        Some("kubernetes.io/dockercfg") => (".dockercfg", false),
        _ => return Some(Vec::new()),
    };
    let Some(content) = secret.data.as_ref().and_then(|data| data.get(key)) else {
        return Some(Vec::new());
    };
    let config: Value = serde_json::from_slice(&content.0).ok()?;
    match if has_auths { &config["auths"] } else { &config } {
        Value::Null => Some(Vec::new()),
        list => entries(list, secret.metadata.uid.as_deref().unwrap_or_default()),
    }
}

/// Parses `list`, the `auths` of a Docker `config.json`, and returns each credential with its registry key. `uid` is that of the Secret
/// that holds them. Returns `None` if `list` is not a JSON object.
pub(super) fn entries(list: &Value, uid: &str) -> Option<Vec<(String, Credential)>> {
    let one = |(name, entry): (&String, &Value)| {
        let auth = auth(entry);
        let mut hash = Sha256::new();
        for part in [&auth.username, &auth.password] {
            hash.update(part.len().to_le_bytes());
            hash.update(part.as_bytes());
        }
        let credential = Credential { auth, hash: hex::encode(hash.finalize()), secret: uid.into() };
        (key(name), credential)
    };
    Some(list.as_object()?.iter().map(one).collect())
}

fn auth(entry: &Value) -> AuthConfig {
    let text = |key: &str| {
        // Go's decoder ignores the case of keys.
        let mut fields = entry.as_object().into_iter().flatten();
        fields
            .find(|(name, _)| name.eq_ignore_ascii_case(key))
            .and_then(|(_, value)| value.as_str())
            .unwrap_or_default()
            .to_string()
    };
    let decoded = STANDARD_NO_PAD
        // `base64` wraps long lines, and some tools write no padding.
        .decode(text("auth").replace(['\n', '\r', '='], ""))
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    let (username, password) = match decoded.as_deref().and_then(|d| d.split_once(':')) {
        Some((username, password)) => (username.to_string(), password.to_string()),
        None => (text("username"), text("password")),
    };
    AuthConfig { username, password, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn secret(type_: &str, key: &str, config: &Value) -> Secret {
        let content = base64::prelude::BASE64_STANDARD.encode(config.to_string());
        serde_json::from_value(json!({"type": type_, "data": {key: content}})).expect("a Secret")
    }

    #[test]
    fn only_docker_secret_types_hold_credentials_and_invalid_content_is_an_error() {
        let (modern, legacy) = ("kubernetes.io/dockerconfigjson", "kubernetes.io/dockercfg");
        let list = json!({"r.example": {"username": "me", "password": "p"}});
        for (type_, key, config, count) in [
            (modern, ".dockerconfigjson", json!({"auths": list}), Some(1)),
            (legacy, ".dockercfg", list.clone(), Some(1)),
            ("Opaque", ".dockerconfigjson", json!({"auths": list}), Some(0)),
            (modern, ".dockerconfigjson", json!({}), Some(0)),
            (modern, ".dockerconfigjson", json!({"auths": []}), None),
        ] {
            let secret = secret(type_, key, &config);
            let found = credentials("r.example/a", std::iter::once(&secret));
            assert_eq!(found.ok().map(|all| all.len()), count, "{type_} {config}");
        }
    }

    #[test]
    fn registry_credentials_are_matched_to_an_image_by_host_and_path() {
        let entry = |user: &str| json!({"auth": base64::prelude::BASE64_STANDARD.encode(format!("{user}:p"))});
        let config = json!({"auths": {"https://index.docker.io/v1/": entry("hub"), "docker.io/own": entry("own"),
            "r.example:5000": entry("all"), "r.example:5000/team-a": entry("a"), "https://r.example:5000/team-b/": entry("b"),
            "*.wild.example": entry("wild"), "r?.wild.example/x": {"username": "x", "password": "p"}}});
        let secret = secret("kubernetes.io/dockerconfigjson", ".dockerconfigjson", &config);
        let check = |image: &str, expect: &[&str]| {
            let found = credentials(image, std::iter::once(&secret)).expect("valid");
            let users: Vec<&str> = found.iter().map(|c| c.auth.username.as_str()).collect();
            assert_eq!(users, expect, "{image}");
        };
        check("busybox", &["hub"]);
        check("library/busybox:1", &["hub"]);
        check("own/image@sha256:0", &["own"]);
        check("r.example:5000/a/b:1", &["all"]);
        check("r.example:5000/team-a/b:1", &["a", "all"]);
        check("r.example:5000/team-b/b", &["b", "all"]);
        check("r.example/team-a/b", &[]);
        check("r1.wild.example/x/y", &["x", "wild"]);
        check("wild.example/x", &[]);
        check("a.b.wild.example/x", &[]);
        check("quay.io/a/b", &[]);
    }

    #[test]
    fn repository_is_the_image_name_without_tag_and_digest() {
        let check = |image: &str, expect: &str| assert_eq!(repository(image), expect);
        check("a", "a");
        check("a:1", "a");
        check("r:5000/a", "r:5000/a");
        check("r:5000/a:1@sha256:0", "r:5000/a");
    }

    #[test]
    fn registry_credentials_in_a_docker_config_are_parsed_as_leniently_as_by_the_kubelet() {
        use serde_json::json;
        for entry in
            [json!({"auth": "bWU6cHc"}), json!({"auth": "bWU6\ncHc=\n"}), json!({"Username": "me", "Password": "pw"})]
        {
            let found = auth(&entry);
            assert_eq!([found.username, found.password], ["me", "pw"], "{entry}");
        }
        for image in ["a", "docker.io/a", "index.docker.io/library/a:1"] {
            assert_eq!(full_name(image), "docker.io/library/a");
        }
    }
}
