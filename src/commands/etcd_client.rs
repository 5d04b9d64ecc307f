//! A client connection to one member of etcd or of a Xebec store, configured by etcdctl's flags.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};
use xebec_proto::etcdserverpb::AuthenticateRequest;

use crate::cli::snapshot::ClientTlsArgs;
use crate::pem_file;

/// The timeout for connecting. If a host name has several addresses, tonic divides the timeout among them, so that an address that does not
/// respond does not block the others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn connect(url: &str, args: &ClientTlsArgs) -> Result<Channel> {
    ensure!(!url.contains(','), "snapshot must be requested to one selected node, not multiple {url}");
    let url = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
    let mut endpoint = Channel::from_shared(url.clone()).context("--endpoints")?;
    if url.starts_with("https://") {
        endpoint = endpoint.tls_config(tls(args)?)?;
    }
    let connected = endpoint.connect_timeout(CONNECT_TIMEOUT).connect().await;
    connected.with_context(|| format!("cannot connect to {url}"))
}

/// Returns the login for `--user` and `--password`. As in etcdctl, a colon separates the password only if that is not given by itself.
pub fn login(user: &str, password: Option<&str>) -> Result<AuthenticateRequest> {
    let both = password.filter(|password| !password.is_empty()).map(|password| (user, password));
    let (name, password) = both.or(user.split_once(':')).context("--user needs a password: set ETCDCTL_PASSWORD")?;
    Ok(AuthenticateRequest { name: name.to_owned(), password: password.to_owned() })
}

fn tls(args: &ClientTlsArgs) -> Result<ClientTlsConfig> {
    let mut tls = ClientTlsConfig::new();
    match &args.cacert {
        Some(ca) => tls = tls.ca_certificate(Certificate::from_pem(pem_file::authorities(("cacert", ca))?)),
        None => bail!("an https endpoint needs --cacert"),
    }
    if let (Some(cert), Some(key)) = (&args.cert, &args.key) {
        let (cert, key) = pem_file::identity(("cert", cert), ("key", key))?;
        tls = tls.identity(Identity::from_pem(cert, key));
    }
    Ok(tls)
}
