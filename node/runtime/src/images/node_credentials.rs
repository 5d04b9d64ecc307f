//! The registry credentials that the node gives its pods: its `config.json`, and what credential providers return.
//!
//! Upstream: `pkg/credentialprovider/config.go`, `pkg/credentialprovider/plugin/plugins.go`.

use std::path::{Path, PathBuf};

use file_util::text_file;
use node_core::config::{AgentConfig, RuntimeConfig};
use serde_json::Value;

pub use super::credential_provider::{ApiError, ServiceAccounts};
use super::credential_provider::{ConfigError, Provider, Requester};
use super::keyring::Credential;
use super::{credential_provider, keyring};

const DEFAULT_CONFIG: &str = "/etc/xebec/credential-providers.yaml";
const DEFAULT_BIN_DIR: &str = "/etc/xebec/credential-providers";
/// The path at which a kubelet reads the node's Docker `config.json`, which holds registry credentials.
const KUBELETS_FILE: &str = "/var/lib/kubelet/config.json";

/// Loads the image credential providers, or returns `None` if the node has no configuration file for them.
fn load_providers(options: &RuntimeConfig) -> Option<Result<Vec<Provider>, ConfigError>> {
    let default = Some(Path::new(DEFAULT_CONFIG)).filter(|path| path.exists());
    let path = options.image_credential_provider_config.as_deref();
    let bin_dir = options.image_credential_provider_bin_dir.as_deref();
    let bin_dir = bin_dir.unwrap_or(Path::new(DEFAULT_BIN_DIR));
    Some(credential_provider::load(path.or(default)?, bin_dir))
}

/// Returns the reason why the agent would be unable to load the configured image credential providers, or `None` if there is no problem.
/// `xebec check` reports it.
pub fn check_credential_providers(options: &RuntimeConfig) -> Option<String> {
    Some(load_providers(options)?.err()?.to_string())
}

pub struct NodeCredentials {
    /// The paths at which the node's Docker `config.json` with registry credentials is looked for. The first that exists is used.
    files: [PathBuf; 2],
    providers: Vec<Provider>,
}

impl NodeCredentials {
    /// Loads the node's credential sources. Pods run even if the providers' configuration is invalid; the check `credential-providers` then
    /// says why.
    pub fn new(config: &AgentConfig) -> NodeCredentials {
        let providers = load_providers(&config.runtime).and_then(|providers| {
            let fix = "correct it, and restart the agent";
            let check = config.health.check("credential-providers", fix);
            check.record(&providers);
            providers.ok()
        });
        let own = config.data_dir.join("kubelet/config.json");
        NodeCredentials { files: [own, KUBELETS_FILE.into()], providers: providers.unwrap_or_default() }
    }

    /// Returns the credentials for an image, the most specific first, and the names of the credential providers that failed.
    pub(super) async fn lookup(&self, image: &str, requester: Requester<'_>) -> (Vec<Credential>, Vec<String>) {
        self.ask(image, requester, self.read_file(), |_| true).await
    }

    /// Returns the credentials for an image from the providers that use the token of the pod's service account.
    pub(super) async fn of_service_account(&self, image: &str, requester: Requester<'_>) -> Vec<Credential> {
        let asked = self.ask(image, requester, Vec::new(), Provider::uses_tokens);
        asked.await.0
    }

    async fn ask(
        &self,
        image: &str,
        requester: Requester<'_>,
        mut all: Vec<(String, Credential)>,
        is_asked: fn(&Provider) -> bool,
    ) -> (Vec<Credential>, Vec<String>) {
        let (repository, mut failed) = (keyring::full_name(image), Vec::new());
        for provider in &self.providers {
            if !is_asked(provider) {
                continue;
            }
            match provider.provide(&repository, requester).await {
                Ok(entries) => all.extend(entries),
                Err(error) => {
                    let provider = provider.name();
                    tracing::warn!(provider, image, %error, "a credential provider failed");
                    failed.push(provider.to_owned());
                }
            }
        }
        (keyring::matching(image, all), failed)
    }

    fn read_file(&self) -> Vec<(String, Credential)> {
        let Some(path) = self.files.iter().find(|path| path.exists()) else {
            return Vec::new();
        };
        let text = text_file::read(path).unwrap_or_default();
        let config: Value = serde_json::from_str(&text).unwrap_or_default();
        let mut entries = keyring::entries(&config["auths"], "").unwrap_or_default();
        // `docker login` leaves empty entries if it keeps the passwords elsewhere.
        entries.retain(|(_, credential)| !credential.auth.password.is_empty());
        if entries.is_empty() {
            tracing::warn!(path = %path.display(), "the file is no JSON with passwords under \"auths\"");
        }
        entries
    }
}
