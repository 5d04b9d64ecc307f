//! An operator as people write them in Rust, unaware of Xebec; a test runs it as a pod. It brings its own CRD in two
//! versions and converts between them, defaults and validates what is written, and keeps a roster beside each fleet.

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
