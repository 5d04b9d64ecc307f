//! A typical operator in Rust that knows nothing of Xebec, which a test runs as a pod. It installs its own CRD in two versions and converts
//! between them, defaults and validates its objects, and keeps a roster ConfigMap for each fleet.

mod fleet;
mod reconcile;
mod register;
mod reviews;
mod serve;

use anyhow::{Context, Result};
use kube::Client;

#[tokio::main]
async fn main() -> Result<()> {
    // A second call is refused, which is no harm.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let namespace = std::env::var("NAMESPACE").context("NAMESPACE")?;
    let client = Client::try_default().await?;
    let certificate = serve::Certificate::new(&format!("{}.{namespace}.svc", register::SERVICE))?;
    let server = tokio::spawn(serve::reviews(certificate.tls));
    register::all(&client, &namespace, &certificate.pem).await?;
    println!("registered");
    tokio::select! {
        () = reconcile::run(client) => Ok(()),
        ended = server => ended?,
    }
}
