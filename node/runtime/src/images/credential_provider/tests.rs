//! A shell script as a credential provider.

use super::*;

/// A shell script that acts as a credential provider: it records each request, and prints its argument.
const PLUGIN: &str =
    "cat >>\"$REQUESTS\"; [ -n \"$1\" ] || { echo denied >&2; exit 3; }; echo \"$1\"";

/// Loads a test provider that gives `response`, with `changes` to its configuration. Its program is a link to the shell, because a script
/// that was just written may still be open in another thread's child.
fn load_with(
    folder: &std::path::Path,
    response: &str,
    changes: Value,
) -> Result<Vec<Provider>, config::ConfigError> {
    let _ = std::os::unix::fs::symlink("/bin/sh", folder.join("sh"));
    let mut spec = json!({"name": "sh", "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "matchImages": ["*.example"],
        "defaultCacheDuration": "1h", "args": ["-c", PLUGIN, "sh", response], "env": [{"name": "REQUESTS", "value": folder.join("requests")}]});
    for (key, value) in changes.as_object().into_iter().flatten() {
        spec[key] = value.clone();
    }
    let file = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [spec]});
    std::fs::write(folder.join("a.json"), file.to_string()).expect("written");
    load(folder, folder)
}

fn response(key_type: &str, duration: Option<&str>) -> String {
    json!({"apiVersion": "credentialprovider.kubelet.k8s.io/v1", "kind": "CredentialProviderResponse", "cacheKeyType": key_type,
        "cacheDuration": duration, "auth": {"*.example": {"username": "me", "password": "secret"}}})
    .to_string()
}

#[tokio::test]
async fn provider_responses_are_cached_by_their_key_type_and_duration() {
    for (key_type, duration, expected) in [
        ("Image", None, "a.example/x a.example/y b.example/x"),
        ("Registry", Some("5m"), "a.example/x b.example/x"),
        ("Global", None, "a.example/x"),
        (
            "Global",
            Some("0s"),
            "a.example/x a.example/x a.example/y b.example/x",
        ),
    ] {
        let folder = tempfile::tempdir().expect("a directory");
        let providers = load_with(folder.path(), &response(key_type, duration), Value::Null);
        let provider = providers.expect("it is valid").remove(0);
        for image in ["a.example/x", "a.example/x", "a.example/y", "b.example/x"] {
            let entries = provider.provide(image).await.expect("a response");
            assert_eq!(keyring::matching(image, entries)[0].auth.password, "secret");
        }
        assert_eq!(provider.provide("quay.io/x").await.expect("no call"), []);
        let requests = std::fs::read_to_string(folder.path().join("requests")).expect("requests");
        let requests = requests.lines().flat_map(serde_json::from_str::<Value>);
        let images: Vec<_> = requests
            .filter_map(|r| Some(r["image"].as_str()?.to_owned()))
            .collect();
        assert_eq!(images.join(" "), expected);
    }
}

#[tokio::test]
async fn provider_failures_are_reported_without_passwords() {
    for (response, expected) in [
        (String::new(), "exit status: 3: denied"),
        (response("secret", None), "valid cacheKeyType"),
        (response("Image", Some("secret")), "cacheDuration"),
        (
            response("Image", None).replace("/v1", "/v1beta1"),
            "k8s.io/v1 ",
        ),
    ] {
        let folder = tempfile::tempdir().expect("a directory");
        let providers = load_with(folder.path(), &response, Value::Null).expect("it is valid");
        let error = providers[0]
            .provide("a.example/x")
            .await
            .expect_err("it fails");
        let error = error.to_string();
        assert!(
            error.contains(expected) && !error.contains("secret"),
            "{error}"
        );
    }
}

#[test]
fn invalid_provider_config_error_names_the_field() {
    for (changes, expected) in [
        (json!({"name": "../sh"}), "providers[0].name"),
        (json!({"name": "ecr"}), "ecr is not an executable"),
        (json!({"apiVersion": "v1"}), "providers[0].apiVersion"),
        (json!({"matchImages": []}), "providers[0].matchImages"),
        (
            json!({"defaultCacheDuration": "-1s"}),
            "defaultCacheDuration",
        ),
        (json!({"tokenAttributes": {}}), "tokenAttributes"),
        (json!({"matchImage": []}), "unknown field `matchImage`"),
    ] {
        let folder = tempfile::tempdir().expect("a directory");
        let error = load_with(folder.path(), "", changes)
            .err()
            .expect("it is wrong");
        assert!(error.to_string().contains(expected), "{error}");
    }
}
