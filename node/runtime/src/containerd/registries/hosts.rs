//! The `hosts.toml` of each registry in `registries.yaml`: its mirrors in their order, and then the registry itself.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use toml::Value;

use super::{File, Mirror, RegistryError, Rewriter, Tls, WILDCARD, api_host};

/// The folder whose `hosts.toml` containerd reads for a registry that has no folder of its own.
pub(super) const DEFAULT_FOLDER: &str = "_default";
/// The `[host]` header of a `hosts.toml`, which separates the registry's own settings from its mirrors. containerd 1.6 ignores a file
/// without it.
pub(super) const HOST_TABLE: &str = "\n[host]\n";
/// The URL path of an image registry's API. It is used unless the registry's endpoint has a path of its own.
const API_PATH: &str = "/v2";

/// Returns the text of each registry's `hosts.toml`, keyed by the name of its folder. Invalid entries are added to `problems`.
pub(super) fn files(file: &File, rewriter: &Rewriter, problems: &mut Vec<RegistryError>) -> BTreeMap<String, String> {
    let mut mirrors = BTreeMap::new();
    for (host, config) in file.configs() {
        if host != WILDCARD && !is_host(host) {
            problems.push(RegistryError::Host("configs"));
            continue;
        }
        problems.extend(config.tls.as_ref().and_then(|tls| check(host, tls).err()));
        mirrors.insert(host, String::new());
    }
    for (host, mirror) in file.mirrors() {
        match tables(file, host, mirror, rewriter) {
            Ok(text) if text.is_empty() => {}
            Ok(text) => drop(mirrors.insert(host, text)),
            Err(error) => problems.push(error),
        }
    }
    let one = |(host, mirrors): (&str, String)| {
        let folder = host.replace(WILDCARD, DEFAULT_FOLDER);
        (folder, format!("{}{HOST_TABLE}{mirrors}", tls(file, host)))
    };
    mirrors.into_iter().map(one).collect()
}

/// Inserts the mirror `table` before the others of each of these `hosts`. A host without a file keeps what the default file gave it.
pub(super) fn put_first<'a>(
    files: &mut BTreeMap<String, String>,
    hosts: impl Iterator<Item = &'a String>,
    table: &str,
) {
    let default = files.get(DEFAULT_FOLDER).map_or(HOST_TABLE, String::as_str).to_owned();
    for host in hosts.filter(|host| *host == WILDCARD || is_host(host)) {
        let text = files.entry(host.replace(WILDCARD, DEFAULT_FOLDER)).or_insert_with(|| default.clone());
        *text = text.replacen(HOST_TABLE, &format!("{HOST_TABLE}{table}"), 1);
    }
}

/// Returns whether `text` is a host name or an address, with an optional port.
pub(super) fn is_host(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
        && text.chars().all(is_allowed)
        && url::Url::parse(&format!("https://{text}")).is_ok()
}

/// Renders a `hosts.toml` table for each endpoint of a mirror.
fn tables(file: &File, host: &str, mirror: &Mirror, rewriter: &Rewriter) -> Result<String, RegistryError> {
    if host != WILDCARD && !is_host(host) {
        return Err(RegistryError::Host("mirrors"));
    }
    let (mut text, mut seen) = (String::new(), Vec::new());
    for (index, endpoint) in mirror.endpoint.iter().flatten().enumerate() {
        let parts = split(endpoint).ok_or_else(|| RegistryError::Endpoint(host.into(), index));
        let (scheme, authority, path) = parts?;
        let url = format!("{scheme}://{authority}{path}");
        let url = match (prefix(mirror), &mirror.rewrite) {
            (None, Some(rules)) => {
                rewriter.url_for(&url, rules).map_err(|error| RegistryError::Rewrite(host.into(), error))?
            }
            (prefix, _) => url + &prefix.unwrap_or_default(),
        };
        if !seen.contains(&url) {
            text += &format!(
                "\n[host.{}]\ncapabilities = [\"pull\", \"resolve\"]\noverride_path = true\n{}",
                quoted(&url),
                tls(file, authority)
            );
            seen.push(url);
        }
    }
    Ok(text)
}

/// Splits a registry endpoint into scheme, host and path, and fills in missing parts with the same defaults as k3s. Returns `None` if the
/// endpoint is invalid.
fn split(endpoint: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let scheme = match scheme {
        "" if is_plain_loopback(authority) => "http",
        "" => "https",
        "http" | "https" => scheme,
        _ => return None,
    };
    let path = match path.trim_end_matches('/') {
        "" => API_PATH,
        path => path,
    };
    (is_host(authority) && is_path(path)).then_some((scheme, api_host(authority), path))
}

fn is_path(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._~/%".contains(c);
    text.chars().all(is_allowed)
}

fn is_plain_loopback(authority: &str) -> bool {
    authority.rsplit_once(':').is_some_and(|(host, port)| {
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        port != "443" && (host == "localhost" || address.is_ok_and(|a| a.is_loopback()))
    })
}

/// Returns the path prefix, with a leading slash, that a registry mirror's `rewrite` rules put before each repository name. Returns `None`
/// if the rules do anything other than add a fixed prefix, because no URL path can express that.
fn prefix(mirror: &Mirror) -> Option<String> {
    let rules: Vec<_> = mirror.rewrite.iter().flatten().collect();
    let [(pattern, replacement)] = rules[..] else {
        return rules.is_empty().then(String::new);
    };
    let pattern = pattern.trim_start_matches('^').trim_end_matches('$');
    let prefix = replacement.strip_suffix("/$1");
    let prefix = prefix.or_else(|| replacement.strip_suffix("/${1}"))?;
    (matches!(pattern, "(.*)" | "(.+)") && is_path(prefix)).then(|| format!("/{prefix}"))
}

/// Validates the TLS files of a registry host. They are passed to containerd even if this fails, so that a pull fails instead of proceeding
/// without them.
fn check(host: &str, tls: &Tls) -> Result<(), RegistryError> {
    if named(&tls.key_file).is_some() && named(&tls.cert_file).is_none() {
        return Err(RegistryError::KeyWithoutCertificate(host.into()));
    }
    let files = [&tls.ca_file, &tls.cert_file, &tls.key_file].map(named);
    let is_wrong = |path: &&str| !path.starts_with('/') || !Path::new(path).is_file();
    match files.into_iter().flatten().find(is_wrong) {
        None => Ok(()),
        Some(path) => Err(RegistryError::TlsFile { host: host.into(), path: path.into() }),
    }
}

fn named(file: &Option<String>) -> Option<&str> {
    file.as_deref().filter(|path| !path.is_empty())
}

/// Renders the TLS lines of a `hosts.toml` for a host.
fn tls(file: &File, host: &str) -> String {
    let mut text = String::new();
    let Some(tls) = file.tls(host) else {
        return text;
    };
    if let Some(ca) = named(&tls.ca_file) {
        text += &format!("ca = [{}]\n", quoted(ca));
    }
    if let Some(certificate) = named(&tls.cert_file) {
        let key = named(&tls.key_file).unwrap_or(certificate);
        text += &format!("client = [[{}, {}]]\n", quoted(certificate), quoted(key));
    }
    if tls.insecure_skip_verify == Some(true) {
        text += "skip_verify = true\n";
    }
    text
}

fn quoted(text: &str) -> Value {
    text.into()
}
