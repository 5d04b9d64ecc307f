//! `xebec kubeconfig`: prints or merges a kubeconfig under the cluster's own name, with the caller's credentials or a new user's.

mod merge;
mod user;

use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, Client};
use serde_json::{Value, json};

use crate::cli::access::AccessArgs;

/// Every master's certificate has this name.
const MASTER_NAME: &str = "kubernetes.default.svc";
/// The characters of a UID that tell clusters apart.
const NAME_CHARACTERS: usize = 8;

pub async fn run(args: AccessArgs) -> Result<()> {
    let (config, client) = (args.cluster.config().await?, args.cluster.client().await?);
    let name = match args.name.clone() {
        Some(name) => name,
        None => cluster_name(&client).await?,
    };
    let authorities = config.root_cert.iter().flatten().map(|der| pem(der));
    let mut cluster = json!({
        "server": config.cluster_url.to_string().trim_end_matches('/'),
        "certificate-authority-data": BASE64_STANDARD.encode(String::from_iter(authorities)),
    });
    if let Some(server) = &args.server {
        cluster["server"] = server.as_str().into();
        cluster["tls-server-name"] = MASTER_NAME.into();
    } else if let Some(name) = config.tls_server_name {
        cluster["tls-server-name"] = name.into();
    }
    // A file that cannot take the result must fail before a certificate is issued.
    let file = args
        .merge
        .clone()
        .map(|file| file.map_or_else(default_file, Ok));
    let target = file
        .map(|file| merge::Target::open(&file?, &name, &cluster))
        .transpose()?;
    let (context_name, credentials) = match &args.user {
        Some(user) => (
            format!("{user}@{name}"),
            user::create(&client, user, &args).await?,
        ),
        None => (name.clone(), serde_json::to_value(config.auth_info)?),
    };
    let mut context = json!({"cluster": name, "user": context_name});
    if let Some(namespace) = &args.namespace {
        context["namespace"] = namespace.as_str().into();
    }
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": cluster}],
        "users": [{"name": context_name, "user": credentials}],
        "contexts": [{"name": context_name, "context": context}],
        "current-context": context_name,
    });
    match target {
        None => print!("{}", yaml(&kubeconfig)?),
        Some(target) => println!(
            "The context {context_name} is in {}; `kubectl config use-context {context_name}` selects it.",
            target.add(&kubeconfig)?.display()
        ),
    }
    Ok(())
}

/// The UID of `kube-system` is the usual identity of a cluster, and a restore keeps it.
async fn cluster_name(client: &Client) -> Result<String> {
    let found = Api::<Namespace>::all(client.clone())
        .get("kube-system")
        .await;
    let found = found.map_err(|error| anyhow::anyhow!(health::describe(&error)));
    let found =
        found.context("cannot read the namespace kube-system; give the cluster a --name")?;
    let uid = found.metadata.uid.unwrap_or_default();
    Ok(format!(
        "xebec-{}",
        String::from_iter(uid.chars().take(NAME_CHARACTERS))
    ))
}

fn default_file() -> Result<PathBuf> {
    let home = std::env::home_dir().context("there is no home directory: use --merge=FILE")?;
    Ok(home.join(".kube/config"))
}

fn pem(certificate: &[u8]) -> String {
    // These many bytes make a line of 64 characters.
    let lines = certificate
        .chunks(48)
        .map(|line| BASE64_STANDARD.encode(line) + "\n");
    format!(
        "-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n",
        String::from_iter(lines)
    )
}

fn yaml(kubeconfig: &Value) -> Result<String> {
    Ok(serde_saphyr::to_string(kubeconfig)?)
}

/// Lets root's kubectl find a master that was just installed. Returns false if root has a kubeconfig already, which stays.
pub fn link_for_root(admin: &Path) -> bool {
    let Some(link) = file_of_root() else {
        return false;
    };
    let _ = DirBuilder::new()
        .mode(0o700)
        .create(link.with_file_name(""));
    let _ = std::os::unix::fs::symlink(admin, &link);
    std::fs::read_link(link).is_ok_and(|target| target == admin)
}

/// Removes the link of [`link_for_root`].
pub fn unlink_for_root(admin: &Path) -> Result<()> {
    let link =
        file_of_root().filter(|link| std::fs::read_link(link).is_ok_and(|target| target == admin));
    Ok(link.map_or(Ok(()), |link| atomic_file::remove(&link))?)
}

/// None if sudo has kept the `HOME` of a user, who could not read the admin kubeconfig.
fn file_of_root() -> Option<PathBuf> {
    let home =
        std::env::home_dir().filter(|home| home.metadata().is_ok_and(|about| about.uid() == 0));
    Some(home?.join(".kube/config"))
}
