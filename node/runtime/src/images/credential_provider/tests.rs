//! Tests of image credential providers, with a shell script as the provider.

use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};

use super::*;

/// Fake service accounts for tests. Each account's UID equals its name, and all accounts except `plain` have the annotation `role`. The
/// token for a pod is made from the pod's name and the audience.
struct Accounts;

#[dyn_async]
impl ServiceAccounts for Accounts {
    async fn get(&self, _: &str, name: &str) -> Result<ServiceAccount, ApiError> {
        let annotations = (name != "plain").then(|| json!({"role": "r", "unlisted": "u"}));
        let account = json!({"metadata": {"uid": name, "annotations": annotations}});
        Ok(serde_json::from_value(account)?)
    }

    async fn token(&self, pod: &Pod, audience: &str) -> Result<String, ApiError> {
        Ok(format!("{}@{audience}", node_core::spec::name(pod)))
    }
}

/// Requests the credentials for `image` from a provider, on behalf of a pod that is given as `NAME/SERVICE_ACCOUNT`.
async fn provide(provider: &Provider, image: &str, pod: &str) -> Result<Entries, ProviderError> {
    let (name, account) = pod.split_once('/').expect("a slash");
    let pod = json!({"metadata": {"name": name}, "spec": {"containers": [], "serviceAccountName": account}});
    let requester = Requester { pod: &serde_json::from_value(pod).expect("a pod"), accounts: &Accounts };
    provider.provide(image, requester).await
}

/// Returns a fragment of a credential provider's configuration with valid `tokenAttributes`, in which the fields in `changes` are
/// overridden.
fn with_tokens(changes: Value) -> Value {
    let mut attributes =
        json!({"serviceAccountTokenAudience": "aud", "cacheType": "ServiceAccount", "requireServiceAccount": true});
    for (key, value) in changes.as_object().into_iter().flatten() {
        attributes[key] = value.clone();
    }
    json!({ "tokenAttributes": attributes })
}

/// A shell script that acts as a credential provider: it records each request, and prints its argument.
const PLUGIN: &str = "cat >>\"$REQUESTS\"; [ -n \"$1\" ] || { echo denied >&2; exit 3; }; echo \"$1\"";

/// Loads a test credential provider that gives `response`, with `changes` to its configuration. Its program is a link to the shell and not
/// a script file, because a script that was just written may still be open in a process that another thread has forked, and could then not
/// be executed.
fn load_with(folder: &std::path::Path, response: &str, changes: Value) -> Result<Vec<Provider>, config::ConfigError> {
    let _ = std::os::unix::fs::symlink("/bin/sh", folder.join("sh"));
    let mut spec = json!({"name": "sh", "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "matchImages": ["*.example"],
        "defaultCacheDuration": "1h", "args": ["-c", PLUGIN, "sh", response], "env": [{"name": "REQUESTS", "value": folder.join("requests")}]});
    for (key, value) in changes.as_object().into_iter().flatten() {
        spec[key] = value.clone();
    }
    let file =
        json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [spec]});
    std::fs::write(folder.join("a.json"), file.to_string()).expect("written");
    load(folder, folder)
}

fn response(key_type: &str, duration: Option<&str>) -> String {
    json!({"apiVersion": "credentialprovider.kubelet.k8s.io/v1", "kind": "CredentialProviderResponse", "cacheKeyType": key_type,
        "cacheDuration": duration, "auth": {"*.example": {"username": "me", "password": "secret"}}})
    .to_string()
}

#[tokio::test]
async fn credential_provider_responses_are_cached_by_their_cache_key_type_and_duration() {
    for (key_type, duration, expected) in [
        ("Image", None, "a.example/x a.example/y b.example/x"),
        ("Registry", Some("5m"), "a.example/x b.example/x"),
        ("Global", None, "a.example/x"),
        ("Global", Some("0s"), "a.example/x a.example/x a.example/y b.example/x"),
    ] {
        let folder = tempfile::tempdir().expect("a directory");
        let providers = load_with(folder.path(), &response(key_type, duration), Value::Null);
        let provider = providers.expect("it is valid").remove(0);
        for image in ["a.example/x", "a.example/x", "a.example/y", "b.example/x"] {
            let entries = provide(&provider, image, "p/a").await.expect("a response");
            assert_eq!(keyring::matching(image, entries)[0].auth.password, "secret");
        }
        assert_eq!(provide(&provider, "quay.io/x", "p/a").await.expect("no call"), []);
        let requests = std::fs::read_to_string(folder.path().join("requests")).expect("requests");
        let requests = requests.lines().flat_map(serde_json::from_str::<Value>);
        let images: Vec<_> = requests.filter_map(|r| Some(r["image"].as_str()?.to_owned())).collect();
        assert_eq!(images.join(" "), expected);
    }
}

#[tokio::test]
async fn credential_provider_failures_are_reported_without_passwords() {
    for (response, expected) in [
        (String::new(), "exit status: 3: denied"),
        (response("secret", None), "valid cacheKeyType"),
        (response("Image", Some("secret")), "cacheDuration"),
        (response("Image", None).replace("/v1", "/v1beta1"), "k8s.io/v1 "),
    ] {
        let folder = tempfile::tempdir().expect("a directory");
        let providers = load_with(folder.path(), &response, Value::Null).expect("it is valid");
        let error = provide(&providers[0], "a.example/x", "p/a").await.expect_err("it fails");
        let error = error.to_string();
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
}

#[test]
fn error_for_an_invalid_credential_provider_config_names_the_field() {
    for (changes, expected) in [
        (json!({"name": "../sh"}), "providers[0].name"),
        (json!({"name": "ecr"}), "ecr is not an executable"),
        (json!({"apiVersion": "v1"}), "providers[0].apiVersion"),
        (json!({"matchImages": []}), "providers[0].matchImages"),
        (json!({"defaultCacheDuration": "-1s"}), "defaultCacheDuration"),
        (json!({"tokenAttributes": {}}), "serviceAccountTokenAudience"),
        (with_tokens(json!({"cacheType": "Pod"})), "cacheType must"),
        (with_tokens(json!({"requireServiceAccount": false, REQUIRED: ["a"]})), "needs requireServiceAccount"),
        (with_tokens(json!({REQUIRED: ["a"], OPTIONAL: ["a"]})), "key once"),
        (json!({"matchImage": []}), "unknown field `matchImage`"),
    ] {
        let folder = tempfile::tempdir().expect("a directory");
        let error = load_with(folder.path(), "", changes).err().expect("it is wrong");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

const REQUIRED: &str = "requiredServiceAccountAnnotationKeys";
const OPTIONAL: &str = "optionalServiceAccountAnnotationKeys";

#[tokio::test]
async fn credential_providers_get_service_account_tokens_and_are_cached_per_account_or_token() {
    // The holders of the credentials that the pods get, and the tokens and annotations with which the provider runs.
    for (attributes, holders, runs) in [
        (json!({}), "a a b plain -", "p@aud r@aud s@aud"),
        (json!({"cacheType": "Token"}), "a a b plain -", "p@aud q@aud r@aud s@aud"),
        (json!({REQUIRED: ["role"]}), "a a b - -", "p@aud+role r@aud+role"),
        (
            json!({OPTIONAL: ["role"], "requireServiceAccount": false}),
            "a a b plain ",
            "p@aud+role r@aud+role s@aud none",
        ),
    ] {
        let folder = tempfile::tempdir().expect("a directory");
        let providers = load_with(folder.path(), &response("Global", None), with_tokens(attributes));
        let provider = providers.expect("it is valid").remove(0);
        let mut found = Vec::new();
        for pod in ["p/a", "q/a", "r/b", "s/plain", "static/"] {
            let entries = provide(&provider, "a.example/x", pod).await;
            let first = entries.expect("a response").pop();
            found.push(first.map_or("-".to_owned(), |(_, credential)| credential.secret));
        }
        assert_eq!(found.join(" "), holders);
        let requests = std::fs::read_to_string(folder.path().join("requests")).expect("requests");
        let run = |request: Value| {
            let token = request["serviceAccountToken"].as_str().unwrap_or("none");
            let annotations = request["serviceAccountAnnotations"].as_object();
            let keys = annotations.into_iter().flat_map(|all| all.keys());
            keys.fold(token.to_owned(), |text, key| text + "+" + key)
        };
        let requests = requests.lines().flat_map(serde_json::from_str::<Value>);
        assert_eq!(Vec::from_iter(requests.map(run)).join(" "), runs);
    }
}

#[tokio::test]
async fn credential_provider_may_return_its_token_as_a_password_only_with_cache_type_token() {
    for (cache_type, is_accepted) in [("Token", true), ("ServiceAccount", false)] {
        let folder = tempfile::tempdir().expect("a directory");
        let response = response("Global", None).replace("secret", "p@aud");
        let changes = with_tokens(json!({ "cacheType": cache_type }));
        let providers = load_with(folder.path(), &response, changes).expect("it is valid");
        let entries = provide(&providers[0], "a.example/x", "p/a").await;
        assert_eq!(entries.is_ok(), is_accepted, "{cache_type}");
    }
}
