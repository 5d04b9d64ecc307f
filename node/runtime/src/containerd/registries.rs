//! k3s' `registries.yaml`: read, and turned into `hosts.toml` files and the credentials in containerd's configuration.
//!
//! No error quotes the file, which holds passwords.

mod hosts;
mod merge;
mod rewrite;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use toml::Table;

use super::config::{CRI_PLUGIN, HOSTS_DIR, Paths, table_at};
use super::write_if_changed;
use crate::private_yaml;
use crate::private_yaml::YamlError;
pub(super) use rewrite::Rewriter;

const DEFAULT_FILE: &str = "/etc/xebec/registries.yaml";
/// Stands for all registries that have no entry of their own.
const WILDCARD: &str = "*";
const DOCKER_HUB: &str = "docker.io";
/// The host that containerd asks for Docker Hub's images.
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    mirrors: Option<BTreeMap<String, Option<Mirror>>>,
    configs: Option<BTreeMap<String, Option<Config>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Mirror {
    endpoint: Option<Vec<String>>,
    rewrite: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    auth: Option<Auth>,
    tls: Option<Tls>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Auth {
    username: Option<String>,
    password: Option<String>,
    auth: Option<String>,
    identity_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Tls {
    ca_file: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    insecure_skip_verify: Option<bool>,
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

/// What is wrong with the file, or with one entry, which is then left out.
#[derive(Debug, thiserror::Error)]
pub(super) enum RegistryError {
    #[error("{0}; the last valid version stays in effect")]
    Read(#[from] io::Error),
    #[error("{0}; the last valid version stays in effect")]
    Yaml(#[from] YamlError),
    #[error("a key of {0} is not a host with an optional port, such as registry.example:5000")]
    Host(&'static str),
    #[error(
        "mirrors.{0}.endpoint[{1}] is not an HTTP or HTTPS address without user, query and fragment"
    )]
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

/// What the file means for containerd.
#[derive(Default)]
pub(super) struct Registries {
    /// That of the version in effect.
    text: String,
    /// The text of `hosts.toml`, by the name of its folder.
    hosts: BTreeMap<String, String>,
    /// The table `registry.configs`.
    credentials: Table,
    pub(super) problems: Vec<RegistryError>,
}

/// The operator's file.
pub(super) fn file(named: Option<&Path>) -> &Path {
    named.unwrap_or(Path::new(DEFAULT_FILE))
}

fn hosts_dir(paths: &Paths) -> PathBuf {
    paths.config.with_file_name("certs.d")
}

/// A mistake in the file must not send a node past its mirrors.
fn last_valid(paths: &Paths) -> PathBuf {
    paths.config.with_file_name("last-valid-registries.yaml")
}

impl Registries {
    pub(super) fn load(named: Option<&Path>, paths: &Paths, rewriter: &Rewriter) -> Registries {
        let text = match text_file::read(file(named)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && named.is_none() => Ok(String::new()),
            text => text.map_err(RegistryError::from),
        };
        let parse = |text| Registries::parse(text, rewriter);
        text.and_then(parse).unwrap_or_else(|error| {
            let former = std::fs::read_to_string(last_valid(paths)).unwrap_or_default();
            Registries {
                problems: vec![error],
                ..parse(former).unwrap_or_default()
            }
        })
    }

    fn parse(text: String, rewriter: &Rewriter) -> Result<Registries, RegistryError> {
        let mut registries = Registries::default();
        if text.trim().is_empty() {
            return Ok(registries);
        }
        let file = File::parse(&text)?;
        registries.text = text;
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

    /// Writes the files that differ. containerd reads them at each pull.
    pub(super) fn write(&self, paths: &Paths) -> io::Result<()> {
        let written = merge::write(&self.hosts, Path::new(HOSTS_DIR), &hosts_dir(paths));
        written.and(write_if_changed(&last_valid(paths), &self.text))
    }
}
