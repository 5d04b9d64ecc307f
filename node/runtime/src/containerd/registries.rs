//! Reads `registries.yaml`, in the format of k3s, and converts it to `hosts.toml` files and to the credentials in containerd's
//! configuration.
//!
//! Error messages never quote the file, because it holds passwords.

mod hosts;
mod merge;
mod mirror;
mod rewrite;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use file_util::text_file;
use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Table;

use super::config::{CRI_PLUGIN, HOSTS_DIR, Paths, table_at};
use super::write_if_changed;
use crate::private_yaml;
use crate::private_yaml::YamlError;
pub use mirror::AgentMirror;
pub(crate) use mirror::Entries;
pub(super) use rewrite::Rewriter;

const DEFAULT_FILE: &str = "/etc/xebec/registries.yaml";
/// The name in `registries.yaml` that stands for all registries without an entry of their own.
const WILDCARD: &str = "*";
const DOCKER_HUB: &str = "docker.io";
/// The host that containerd contacts to pull images from Docker Hub.
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";

/// The unknown keys of the registries configuration file. As in k3s, they are ignored, and the rest of the file is still used.
type Unknown = BTreeMap<String, IgnoredAny>;

#[derive(Default, Deserialize)]
struct File {
    mirrors: Option<BTreeMap<String, Option<Mirror>>>,
    configs: Option<BTreeMap<String, Option<Config>>>,
    /// The key `auths` of `registries.yaml`, which k3s does not use. Programs that generate the file write the key because k3s' Go type has
    /// that field.
    auths: Option<Unknown>,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Deserialize)]
struct Mirror {
    endpoint: Option<Vec<String>>,
    rewrite: Option<BTreeMap<String, String>>,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Deserialize)]
struct Config {
    auth: Option<Auth>,
    tls: Option<Tls>,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Deserialize)]
struct Auth {
    username: Option<String>,
    password: Option<String>,
    auth: Option<String>,
    identity_token: Option<String>,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Deserialize)]
struct Tls {
    ca_file: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    insecure_skip_verify: Option<bool>,
    #[serde(flatten)]
    unknown: Unknown,
}

impl File {
    fn parse(text: &str) -> Result<File, YamlError> {
        private_yaml::parse::<Option<File>>(text).map(Option::unwrap_or_default)
    }

    fn mirrors(&self) -> impl Iterator<Item = (&str, &Mirror)> {
        let all = self.mirrors.iter().flatten();
        all.filter_map(|(host, mirror)| Some((host.as_str(), mirror.as_ref()?)))
    }

    fn configs(&self) -> impl Iterator<Item = (&str, &Config)> {
        let all = self.configs.iter().flatten();
        all.filter_map(|(host, config)| Some((host.as_str(), config.as_ref()?)))
    }

    /// Returns one warning for each key in `registries.yaml` that has no effect.
    fn warnings(&self) -> Vec<String> {
        // Any other key may be a URL with a password, and is reported as an error.
        let is_shown = |host: &str| host == WILDCARD || hosts::is_host(host);
        let mut tables = vec![(String::new(), &self.unknown)];
        for (host, mirror) in self.mirrors().filter(|(host, _)| is_shown(host)) {
            tables.push((format!("mirrors.{host}."), &mirror.unknown));
        }
        for (host, config) in self.configs().filter(|(host, _)| is_shown(host)) {
            let place = |table| format!("configs.{host}.{table}");
            tables.push((place(""), &config.unknown));
            tables.extend(config.auth.as_ref().map(|auth| (place("auth."), &auth.unknown)));
            tables.extend(config.tls.as_ref().map(|tls| (place("tls."), &tls.unknown)));
        }
        let keys = tables.iter().flat_map(|(place, unknown)| unknown.keys().map(move |key| (place, key)));
        let mut warnings = Vec::from_iter(keys.map(|(place, key)| {
            let key = if private_yaml::is_field_name(key) { key } else { "…" };
            format!("the unknown key {place}{key} is ignored")
        }));
        if self.auths.as_ref().is_some_and(|auths| !auths.is_empty()) {
            warnings.push("auths is ignored, as in k3s: move each entry to configs.HOST.auth".to_owned());
        }
        warnings
    }

    fn tls(&self, host: &str) -> Option<&Tls> {
        let of = |host| self.configs().find(|(name, _)| api_host(name) == host);
        let (_, config) = of(api_host(host)).or_else(|| of(WILDCARD))?;
        config.tls.as_ref()
    }
}

fn api_host(host: &str) -> &str {
    match host {
        DOCKER_HUB => DOCKER_HUB_HOST,
        other => other,
    }
}

/// An error in `registries.yaml`, or in one of its entries, which is then left out.
#[derive(Debug, thiserror::Error)]
pub(super) enum RegistryError {
    #[error("{0}")]
    Read(#[from] io::Error),
    #[error("{0}")]
    Yaml(#[from] YamlError),
    #[error("{0}; the last valid version stays in effect")]
    Outdated(Box<RegistryError>),
    #[error("a key of {0} is not a host with an optional port, such as registry.example:5000")]
    Host(&'static str),
    #[error("mirrors.{0}.endpoint[{1}] is not an HTTP or HTTPS address without user, query and fragment")]
    Endpoint(String, usize),
    #[error("mirrors.{0}.rewrite: {1}")]
    Rewrite(String, #[source] rewrite::RewriteError),
    #[error("configs.*.auth would send the password to every registry: name each host")]
    WildcardAuth,
    #[error("configs.{0}.tls.key_file needs cert_file")]
    KeyWithoutCertificate(String),
    #[error("configs.{host}.tls: {path} is not the absolute path of a file")]
    TlsFile { host: String, path: String },
}

/// The containerd settings that `registries.yaml` translates to.
#[derive(Default)]
pub(super) struct Registries {
    /// The text of the version of `registries.yaml` that is in effect.
    text: String,
    /// The content of each `hosts.toml` file for containerd, keyed by the name of the registry folder that holds the file.
    hosts: BTreeMap<String, String>,
    /// The registry credentials, as the table `registry.configs` of containerd's configuration.
    credentials: Table,
    entries: Entries,
    pub(super) problems: Vec<RegistryError>,
    warnings: Vec<String>,
}

/// The problems found in a `registries.yaml`. Each text begins with the file's name.
#[derive(Debug, Default)]
pub struct RegistryFindings {
    /// The errors that make `registries.yaml` unusable as a whole.
    pub errors: Vec<String>,
    /// The kind of the I/O error, if `registries.yaml` cannot be read.
    pub read_error: Option<io::ErrorKind>,
    /// The warnings about keys in `registries.yaml` that have no effect, and about entries that cannot be used. As in k3s, the rest of the
    /// file takes effect.
    pub warnings: Vec<String>,
}

/// Checks `registries.yaml` as a start of the agent does, without writing anything. It needs a Tokio runtime.
pub fn check_registries(named: Option<&Path>) -> RegistryFindings {
    let read = Registries::read(named, &Rewriter::default());
    let read_error = match &read {
        Err(RegistryError::Read(error)) => Some(error.kind()),
        _ => None,
    };
    let (errors, warnings) = match read {
        Ok(registries) => {
            let problems = registries.problems.iter().map(ToString::to_string);
            (Vec::new(), problems.chain(registries.warnings).collect())
        }
        Err(error) => (vec![error], Vec::new()),
    };
    let in_file = |text: &dyn Display| format!("{}: {text}", file(named).display());
    RegistryFindings {
        read_error,
        errors: errors.iter().map(|error| in_file(error)).collect(),
        warnings: warnings.iter().map(|warning| in_file(warning)).collect(),
    }
}

/// Returns the path of the operator's `registries.yaml`: `named`, or else the default.
pub(super) fn file(named: Option<&Path>) -> &Path {
    named.unwrap_or(Path::new(DEFAULT_FILE))
}

fn hosts_dir(paths: &Paths) -> PathBuf {
    paths.config.with_file_name("certs.d")
}

/// Returns the path of the copy of the last valid `registries.yaml`. It is kept so that a mistake in the file does not make a node bypass
/// its mirrors.
fn last_valid(paths: &Paths) -> PathBuf {
    paths.config.with_file_name("last-valid-registries.yaml")
}

impl Registries {
    fn read(named: Option<&Path>, rewriter: &Rewriter) -> Result<Registries, RegistryError> {
        let text = match text_file::read(file(named)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && named.is_none() => String::new(),
            text => text?,
        };
        Registries::parse(text, rewriter)
    }

    pub(super) fn load(named: Option<&Path>, paths: &Paths, rewriter: &Rewriter) -> Registries {
        let former = std::fs::read_to_string(last_valid(paths)).unwrap_or_default();
        match Registries::read(named, rewriter) {
            Ok(registries) => {
                // The file is read every few seconds.
                for warning in registries.warnings.iter().filter(|_| registries.text != former) {
                    tracing::warn!(file = %file(named).display(), "{warning}");
                }
                registries
            }
            Err(error) => Registries {
                problems: vec![RegistryError::Outdated(error.into())],
                ..Registries::parse(former, rewriter).unwrap_or_default()
            },
        }
    }

    fn parse(text: String, rewriter: &Rewriter) -> Result<Registries, RegistryError> {
        let mut registries = Registries::default();
        if text.trim().is_empty() {
            return Ok(registries);
        }
        let file = File::parse(&text)?;
        registries.text = text;
        registries.warnings = file.warnings();
        registries.entries = Entries {
            mirrors: file.mirrors.iter().flatten().map(|(host, _)| host.clone()).collect(),
            configs: file.configs().map(|(host, _)| host.to_owned()).collect(),
        };
        registries.hosts = hosts::files(&file, rewriter, &mut registries.problems);
        for (host, config) in file.configs() {
            match &config.auth {
                Some(_) if host == WILDCARD => {
                    registries.problems.push(RegistryError::WildcardAuth);
                }
                Some(auth) if hosts::is_host(host) => registries.add_credentials(host, auth),
                _ => {}
            }
        }
        Ok(registries)
    }

    fn add_credentials(&mut self, host: &str, auth: &Auth) {
        let fields = [
            ("username", &auth.username),
            ("password", &auth.password),
            ("auth", &auth.auth),
            ("identitytoken", &auth.identity_token),
        ];
        let fields = fields.map(|(key, value)| Some((key.to_owned(), value.clone()?.into())));
        let table = table_at(&mut self.credentials, &[api_host(host), "auth"]);
        table.extend(fields.into_iter().flatten());
    }

    /// Makes the agent the first mirror of each registry whose images are shared.
    pub(super) fn share(&mut self, mirror: &AgentMirror) -> io::Result<()> {
        mirror.set_entries(&self.entries);
        let shared = self.entries.mirrors.iter().filter(|host| self.entries.is_shared(host));
        hosts::put_first(&mut self.hosts, shared, &mirror.publish()?);
        Ok(())
    }

    pub(super) fn configure(&self, config: &mut Table, paths: &Paths) {
        let registry = table_at(config, &["plugins", CRI_PLUGIN, "registry"]);
        if !self.hosts.is_empty() {
            let folders = format!("{}:{HOSTS_DIR}", hosts_dir(paths).display());
            registry.insert("config_path".into(), folders.into());
        }
        if !self.credentials.is_empty() {
            registry.insert("configs".into(), self.credentials.clone().into());
        }
    }

    /// Writes the `hosts.toml` files that differ. containerd reads them at each pull.
    pub(super) fn write(&self, paths: &Paths) -> io::Result<()> {
        let written = merge::write(&self.hosts, Path::new(HOSTS_DIR), &hosts_dir(paths));
        written.and(write_if_changed(&last_valid(paths), &self.text))
    }
}
