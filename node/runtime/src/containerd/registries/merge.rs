//! Merges the mirrors of `registries.yaml` with the files that an operator or Spegel has put into `/etc/containerd/certs.d`.
//!
//! containerd reads only the first folder that it finds for a registry, so either source would hide the other. The files are joined as
//! text, since containerd tries the mirrors in the order in which they are written.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use super::hosts::{DEFAULT_FOLDER, HOST_TABLE, is_host};
use crate::containerd::write_if_changed;

const FILE: &str = "hosts.toml";

fn entries(folder: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
}

/// Returns the registry host that a folder of containerd's registry configuration is named after. containerd also accepts the folder name
/// `HOST_PORT_` for `HOST:PORT`.
fn host_of(folder: String) -> String {
    match folder.strip_suffix('_').and_then(|rest| rest.rsplit_once('_')) {
        Some((host, port)) => format!("{host}:{port}"),
        None => folder,
    }
}

/// Writes containerd's per-registry configuration folders into `output`, and removes all other folders there. `own` maps folder names to
/// the `hosts.toml` texts from `registries.yaml`. Each registry that `own` applies to gets one folder, merged with that registry's files in
/// the directory `external`.
pub(super) fn write(own: &BTreeMap<String, String>, external: &Path, output: &Path) -> io::Result<()> {
    let external = entries(external).map(|(name, path)| (host_of(name), path));
    let external = external.filter(|(host, path)| (host == DEFAULT_FOLDER || is_host(host)) && path.is_dir());
    let external: BTreeMap<String, PathBuf> = external.collect();
    let hosts = own.keys().chain(external.keys());
    let hosts = hosts.filter_map(|host| Some((host, own.get(host).or(own.get(DEFAULT_FOLDER))?)));
    let hosts: BTreeMap<&String, &String> = hosts.collect();
    let mut outcome = Ok(());
    for (host, text) in &hosts {
        let external = external.get(*host).or(external.get(DEFAULT_FOLDER));
        outcome = outcome.and(write_host(text, external.map(PathBuf::as_path), &output.join(host)));
    }
    let mut unused = entries(output).filter(|(host, _)| !hosts.contains_key(host));
    outcome.and(unused.try_for_each(|(_, path)| std::fs::remove_dir_all(path)))
}

fn write_host(own: &str, external: Option<&Path>, output: &Path) -> io::Result<()> {
    std::fs::create_dir_all(output)?;
    // The external file may name its certificates by relative paths.
    let mut others: BTreeMap<_, _> = external.into_iter().flat_map(entries).collect();
    let (external, file) = (others.remove(FILE), output.join(FILE));
    for (name, link) in entries(output) {
        if link.read_link().is_ok_and(|to| others.get(&name) != Some(&to)) {
            std::fs::remove_file(link)?;
        }
    }
    for (name, path) in others.iter().filter(|(name, _)| !output.join(name).is_symlink()) {
        std::os::unix::fs::symlink(path, output.join(name))?;
    }
    let Some(external) = external else {
        let merged = join(&docker_certificates(&others), own);
        return write_if_changed(&file, merged.as_deref().filter(|_| !others.is_empty()).unwrap_or(own));
    };
    let merged = join(&std::fs::read_to_string(&external)?, own);
    write_if_changed(&file, merged.as_deref().unwrap_or(own))?;
    let invalid = || io::Error::other(format!("{} is no valid hosts file, and is left out", external.display()));
    merged.map(drop).ok_or_else(invalid)
}

/// Returns the settings for the certificates of a folder in Docker's layout, which containerd reads only where there is no `hosts.toml`.
fn docker_certificates(files: &BTreeMap<String, PathBuf>) -> String {
    let cas = files.keys().filter(|name| name.ends_with(".crt")).map(|name| name.as_str().into());
    let clients = files.keys().filter_map(|name| {
        let key = format!("{}.key", name.strip_suffix(".cert")?);
        Some(vec![name.as_str(), if files.contains_key(&key) { &key } else { name }].into())
    });
    let settings: [(_, Vec<Value>); 2] = [("ca", cas.collect()), ("client", clients.collect())];
    let settings = settings.into_iter().filter(|(_, files)| !files.is_empty());
    settings.map(|(name, files)| format!("{name} = {}\n", Value::Array(files))).collect()
}

/// Merges two `hosts.toml` texts: returns `external` extended by the settings and mirrors of `own` that it lacks.
fn join(external: &str, own: &str) -> Option<String> {
    let is_valid = |text: &String| text.parse::<Table>().is_ok();
    let (settings, mirrors) = own.split_once(HOST_TABLE)?;
    let mut text = Some(format!("{external}\n")).filter(is_valid)?;
    // TOML rejects a key or a table that is defined twice.
    for setting in settings.lines() {
        text = Some(format!("{setting}\n{text}")).filter(is_valid).unwrap_or(text);
    }
    for mirror in mirrors.split("\n\n") {
        text = Some(format!("{text}{mirror}\n")).filter(is_valid).unwrap_or(text);
    }
    if !text.parse::<Table>().ok()?.contains_key("host") {
        text += HOST_TABLE;
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_in_the_layout_of_docker_do_not_hide_the_mirrors_of_registries_yaml() {
        let directory = tempfile::tempdir().unwrap();
        let [external, output] = ["external", "output"].map(|name| directory.path().join(name));
        for name in ["both.cert", "ca.crt", "node.cert", "node.key"] {
            write_if_changed(&external.join("a").join(name), name).unwrap();
        }
        write(&[("a".to_owned(), "\n[host]\n\n[host.mirror]\n".to_owned())].into(), &external, &output).unwrap();
        let read = |name: &str| std::fs::read_to_string(output.join("a").join(name)).unwrap().replace('\n', "");
        assert_eq!(
            read(FILE),
            r#"ca = ["ca.crt"]client = [["both.cert", "both.cert"], ["node.cert", "node.key"]][host.mirror]"#
        );
        assert_eq!(read("node.key"), "node.key");
    }

    #[test]
    fn mirrors_from_containerd_certs_d_are_listed_before_those_from_registries_yaml() {
        let directory = tempfile::tempdir().unwrap();
        let [external, output] = ["external", "output"].map(|name| directory.path().join(name));
        for (file, text) in [
            ("_default/hosts.toml", "[host.spegel]"),
            ("b_5000_/hosts.toml", "ca = 'ca.pem'\n[host.any]"),
            ("b_5000_/ca.pem", "certificate"),
        ] {
            write_if_changed(&external.join(file), text).unwrap();
        }
        let own =
            [("a", "skip_verify = true\n\n[host]\n\n[host.z]\n\n[host.y]\n"), ("_default", "\n[host]\n\n[host.any]\n")];
        let own = own.map(|(host, text)| (host.to_owned(), text.to_owned())).into();
        let read = |file: &str| std::fs::read_to_string(output.join(file)).unwrap().replace('\n', "");
        for _ in 0..2 {
            write(&own, &external, &output).unwrap();
            assert_eq!(read("a/hosts.toml"), "skip_verify = true[host.spegel][host.z][host.y]");
            assert_eq!(read("_default/hosts.toml"), "[host.spegel][host.any]");
            assert_eq!(read("b:5000/hosts.toml"), "ca = 'ca.pem'[host.any]");
            assert_eq!(read("b:5000/ca.pem"), "certificate");
        }
        std::fs::write(external.join("_default/hosts.toml"), "[").unwrap();
        write(&own, &external, &output).unwrap_err();
        assert_eq!(read("_default/hosts.toml"), "[host][host.any]");
        write(&BTreeMap::new(), &external, &output).unwrap();
        assert_eq!(entries(&output).count(), 0);
        assert!(external.join("b_5000_/ca.pem").exists());
    }
}
