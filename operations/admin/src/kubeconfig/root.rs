//! Manages root's `~/.kube/config` on a master.
//!
//! The file references the master's certificate files, so it follows their renewals. It is not a link to the admin kubeconfig, because
//! tools add other clusters to this file, and the master would overwrite them.

use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::Result;
use file_util::atomic_file;
use file_util::text_file;
use serde_json::{Value, json};

use super::merge::parse;

const NAME: &str = "xebec";
const LOOPBACK: &str = "https://127.0.0.1:";

/// Creates root's kubeconfig, so that kubectl finds a master that was just installed. Returns false if root has another kubeconfig, which
/// is left unchanged. If the API listens `on_loopback`, the file names that address, which outlasts a change of the machine's.
pub fn create(admin: &Path, on_loopback: bool) -> bool {
    file_of_root().is_some_and(|file| create_at(&file, admin, on_loopback).unwrap_or(false))
}

/// Creates root's kubeconfig for a master that has not started yet, and whose API will be at `api`. An existing file is left unchanged.
pub fn prepare(admin: &Path, api: SocketAddr) -> Result<()> {
    let file = file_of_root().filter(|file| file.symlink_metadata().is_err());
    file.map_or(Ok(()), |file| write(&file, admin, &format!("https://{api}").into()))
}

/// Removes the kubeconfig of root that [`create`] wrote, unless other clusters or users were added to it.
pub fn remove(admin: &Path) -> Result<()> {
    let file = file_of_root().filter(|file| is_only_for(file, admin));
    Ok(file.map_or(Ok(()), |file| atomic_file::remove(&file))?)
}

fn create_at(file: &Path, admin: &Path, on_loopback: bool) -> Result<bool> {
    let exists = file.symlink_metadata().is_ok();
    if exists && !is_only_for(file, admin) {
        return Ok(false);
    }
    let mut server = parse(&text_file::read(admin)?)?["clusters"][0]["cluster"]["server"].clone();
    if on_loopback && let Some((_, port)) = server.as_str().and_then(|url| url.rsplit_once(':')) {
        server = format!("{LOOPBACK}{port}").into();
    }
    if exists { update_server(file, server) } else { write(file, admin, &server) }.map(|()| true)
}

fn write(file: &Path, admin: &Path, server: &Value) -> Result<()> {
    let cluster = json!({"server": server, "certificate-authority": admin.with_file_name("tls/ca.crt")});
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": NAME, "cluster": cluster}],
        "users": users(admin),
        "contexts": [{"name": NAME, "context": {"cluster": NAME, "user": NAME}}],
        "current-context": NAME,
    });
    DirBuilder::new().recursive(true).mode(0o700).create(file.with_file_name(""))?;
    Ok(atomic_file::write_private(file, super::yaml(&kubeconfig)?)?)
}

/// Replaces a URL in `file` that is on loopback, or differs only by its port, by `server`. Any other URL may be the operator's choice, and stays.
fn update_server(file: &Path, server: Value) -> Result<()> {
    let mut content = parse(&text_file::read(file)?)?;
    let current = &content["clusters"][0]["cluster"]["server"];
    let host = |url: &Value| url.as_str().and_then(|url| url.rsplit_once(':')).map(|(host, _)| format!("{host}:"));
    if *current != server && (host(current) == host(&server) || host(current).as_deref() == Some(LOOPBACK)) {
        content["clusters"][0]["cluster"]["server"] = server;
        atomic_file::write_private(&file.canonicalize()?, super::yaml(&content)?)?;
    }
    Ok(())
}

fn users(admin: &Path) -> Value {
    let (certificate, key) = (admin.with_file_name("tls/admin.crt"), admin.with_file_name("tls/admin.key"));
    json!([{"name": NAME, "user": {"client-certificate": certificate, "client-key": key}}])
}

fn is_only_for(file: &Path, admin: &Path) -> bool {
    let content = text_file::read(file).ok().and_then(|text| parse(&text).ok());
    content.is_some_and(|content| content["users"] == users(admin) && content["clusters"][1].is_null())
}

/// Returns the path of root's kubeconfig, `$HOME/.kube/config`. Returns `None` if root does not own `HOME`, as when sudo has kept the
/// `HOME` of a user who could not read the master's files.
fn file_of_root() -> Option<PathBuf> {
    let home = std::env::home_dir().filter(|home| home.metadata().is_ok_and(|about| about.uid() == 0));
    Some(home?.join(".kube/config"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roots_kubeconfig_follows_the_port_and_address_of_the_api_while_it_names_loopback() {
        let folder = tempfile::tempdir().unwrap();
        let [admin, file] = ["admin.kubeconfig", ".kube/config"].map(|name| folder.path().join(name));
        for (server, on_loopback, expected) in [
            ("https://m:1", true, "https://127.0.0.1:1"),
            ("https://m:2", true, "https://127.0.0.1:2"),
            ("https://m:2", false, "https://m:2"),
            ("https://m:2", true, "https://m:2"),
            ("https://m:3", false, "https://m:3"),
        ] {
            std::fs::write(&admin, json!({"clusters": [{"cluster": {"server": server}}]}).to_string()).unwrap();
            assert!(create_at(&file, &admin, on_loopback).unwrap());
            let content = parse(&std::fs::read_to_string(&file).unwrap()).unwrap();
            assert_eq!(content["clusters"][0]["cluster"]["server"], expected);
        }
    }

    #[test]
    fn roots_kubeconfig_is_neither_replaced_nor_removed_once_it_also_lists_another_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let [admin, file] = ["admin.kubeconfig", ".kube/config"].map(|name| folder.path().join(name));
        std::fs::write(&admin, "clusters: [{cluster: {server: 'https://m:1'}}]").unwrap();
        assert!(create_at(&file, &admin, true).unwrap() && is_only_for(&file, &admin));

        let mut content = parse(&std::fs::read_to_string(&file).unwrap()).unwrap();
        assert_eq!(content["clusters"][0]["cluster"]["server"], "https://127.0.0.1:1");
        content["clusters"].as_array_mut().unwrap().push(json!({"name": "other"}));
        std::fs::write(&file, content.to_string()).unwrap();
        assert!(!create_at(&file, &admin, true).unwrap() && !is_only_for(&file, &admin));
        assert_eq!(std::fs::read_to_string(&file).unwrap(), content.to_string());
    }
}
