//! Reads and validates a CredentialProviderConfig: one file, or a folder of them.
//!
//! Upstream: `pkg/credentialprovider/plugin/config.go`.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use file_util::text_file;
use serde::Deserialize;

use super::Provider;
use super::token::TokenAttributes;
use crate::private_yaml;
use crate::private_yaml::YamlError;

const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    providers: Vec<Spec>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Spec {
    pub(super) name: String,
    pub(super) api_version: String,
    pub(super) match_images: Vec<String>,
    default_cache_duration: String,
    pub(super) args: Option<Vec<String>>,
    pub(super) env: Option<Vec<Variable>>,
    pub(super) token_attributes: Option<TokenAttributes>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Variable {
    pub(super) name: String,
    pub(super) value: String,
}

#[derive(Debug, thiserror::Error)]
#[error("{path}: {cause}")]
pub(in crate::images) struct ConfigError {
    path: PathBuf,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Yaml(#[from] YamlError),
    #[error("it must be a CredentialProviderConfig of kubelet.config.k8s.io/v1")]
    Kind,
    #[error("at least one provider is required")]
    Empty,
    #[error("providers[{0}].{1}")]
    Field(usize, &'static str),
    #[error("{0} is not an executable file")]
    Program(PathBuf),
}

/// Loads the credential providers from the configuration at `path`. Their programs are in `bin_dir`.
pub(in crate::images) fn load(path: &Path, bin_dir: &Path) -> Result<Vec<Provider>, ConfigError> {
    let mut providers = Vec::new();
    for path in files(path) {
        add(&path, bin_dir, &mut providers).map_err(|cause| ConfigError { path, cause })?;
    }
    if providers.is_empty() { Err(ConfigError { path: path.into(), cause: Cause::Empty }) } else { Ok(providers) }
}

fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(path) else {
        return vec![path.into()];
    };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| EXTENSIONS.iter().any(|e| file.extension() == Some(e.as_ref())));
    files.sort();
    files
}

fn add(path: &Path, bin_dir: &Path, providers: &mut Vec<Provider>) -> Result<(), Cause> {
    let file: File = private_yaml::parse(&text_file::read(path)?)?;
    if file.kind != "CredentialProviderConfig" || !is_of(&file.api_version, "kubelet.config.k8s.io/") {
        return Err(Cause::Kind);
    }
    for (index, spec) in file.providers.into_iter().enumerate() {
        if let Some(rule) = broken_rule(&spec, providers) {
            return Err(Cause::Field(index, rule));
        }
        let duration = component_helpers::parse_duration(&spec.default_cache_duration).ok();
        let duration = duration.filter(|duration| !duration.is_negative());
        let rule = "defaultCacheDuration must be a duration such as 12h or 0s";
        let program = bin_dir.join(&spec.name);
        let file = program.metadata();
        if !file.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0) {
            return Err(Cause::Program(program));
        }
        providers.push(Provider {
            spec,
            program,
            default_cache_duration: duration.ok_or(Cause::Field(index, rule))?,
            caches: Default::default(),
        });
    }
    Ok(())
}

fn is_of(api_version: &str, group: &str) -> bool {
    let version = api_version.strip_prefix(group);
    version.is_some_and(|version| VERSIONS.contains(&version))
}

fn broken_rule(spec: &Spec, earlier: &[Provider]) -> Option<&'static str> {
    let is_pattern = |text: &String| !text.is_empty() && !text.contains("://");
    let rules = [
        (
            !spec.name.contains(['/', ' ']) && !matches!(&*spec.name, "" | "." | ".."),
            "name must be a file's name, without slashes and spaces",
        ),
        (earlier.iter().all(|other| other.name() != spec.name), "name is that of another provider"),
        (
            is_of(&spec.api_version, "credentialprovider.kubelet.k8s.io/"),
            "apiVersion must be credentialprovider.kubelet.k8s.io/v1, v1beta1 or v1alpha1",
        ),
        (
            !spec.match_images.is_empty() && spec.match_images.iter().all(is_pattern),
            "matchImages must list hosts with optional port and path, such as *.registry.example",
        ),
        (
            spec.token_attributes.is_none() || spec.api_version.ends_with("/v1"),
            "tokenAttributes needs the apiVersion credentialprovider.kubelet.k8s.io/v1",
        ),
    ];
    let broken = rules.into_iter().find(|(holds, _)| !holds);
    let of_tokens = || spec.token_attributes.as_ref()?.broken_rule();
    broken.map(|(_, rule)| rule).or_else(of_tokens)
}
