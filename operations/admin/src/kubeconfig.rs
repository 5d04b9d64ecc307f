//! `xebec kubeconfig`: prints a kubeconfig for the cluster, or merges it into a file. The kubeconfig names the cluster after its identity
//! by default, and holds either the caller's credentials or those of a new user.

mod merge;
pub mod root;
mod user;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use k8s_openapi::api::core::v1::Namespace;
use kube::api::GetParams;
use kube::{Api, Client};
use serde_json::{Value, json};

use crate::cluster::ClusterAccess;

/// A DNS name that every master's certificate includes.
const MASTER_NAME: &str = "kubernetes.default.svc";
/// The number of characters of the `kube-system` namespace's UID that go into the cluster's default name in a kubeconfig, to tell clusters
/// apart.
const NAME_CHARACTERS: usize = 8;

pub struct Options {
    pub cluster: ClusterAccess,
    pub destination: Destination,
    /// The name of the cluster and its context in the kubeconfig; `None` derives it from the cluster's identity.
    pub name: Option<String>,
    /// The address of a master to write into the generated kubeconfig instead of the default one.
    pub server: Option<String>,
    /// The namespace that is set in the generated kubeconfig's context. It is also the namespace in which the user is granted a role.
    pub namespace: Option<String>,
    /// The new user for whom credentials are issued; `None` keeps the caller's credentials.
    pub user: Option<User>,
}

/// Where the kubeconfig is written.
pub enum Destination {
    Stdout,
    /// The kubeconfig is merged into `~/.kube/config`.
    DefaultFile,
    /// The kubeconfig is merged into this file.
    File(PathBuf),
}

/// A user to whom a certificate is issued.
pub struct User {
    pub name: String,
    /// The ClusterRole that the new user is bound to, if any.
    pub role: Option<String>,
    /// How long the certificate is valid.
    pub lifetime: Duration,
}

pub async fn run(args: Options) -> Result<()> {
    let config = args.cluster.config().await?;
    let name = match args.name.clone() {
        Some(name) => name,
        None => cluster_name(&args.cluster.client().await?).await?,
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
    let context_name = match &args.user {
        Some(user) => format!("{}@{name}", user.name),
        None => name.clone(),
    };
    // A file that cannot take the result must fail before a certificate is issued.
    let file = match args.destination {
        Destination::Stdout => None,
        Destination::DefaultFile => Some(default_file()?),
        Destination::File(file) => Some(file),
    };
    let target = file.map(|file| merge::Target::open(&file, &name, &cluster, &context_name)).transpose()?;
    let credentials = match &args.user {
        Some(user) => {
            let client = args.cluster.client().await?;
            user::create(&client, user, args.namespace.as_deref()).await?
        }
        None => serde_json::to_value(config.auth_info)?,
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

/// Returns a name for the cluster, derived from the UID of `kube-system`. That UID is the usual identity of a cluster, and a restore keeps
/// it. It is read from the master's cache, which needs no quorum.
async fn cluster_name(client: &Client) -> Result<String> {
    let found = Api::<Namespace>::all(client.clone()).get_with("kube-system", &GetParams::any()).await;
    let found = found.context("cannot read the namespace kube-system; give the cluster a --name")?;
    let uid = found.metadata.uid.unwrap_or_default();
    Ok(format!("xebec-{}", String::from_iter(uid.chars().take(NAME_CHARACTERS))))
}

fn default_file() -> Result<PathBuf> {
    let home = std::env::home_dir().context("there is no home directory: use --merge=FILE")?;
    Ok(home.join(".kube/config"))
}

fn pem(certificate: &[u8]) -> String {
    // These many bytes make a line of 64 characters.
    let lines = certificate.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n");
    format!("-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n", String::from_iter(lines))
}

fn yaml(kubeconfig: &Value) -> Result<String> {
    Ok(serde_saphyr::to_string(kubeconfig)?)
}
