//! The connection to a scheduler extender.
//!
//! Upstream: `makeTransport` in `pkg/scheduler/extender.go`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config_files::{ConfigError, read, require};
use dialer::{Trust, client_tls};
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use reqwest::{Client, Url};
use serde::Deserialize;

use crate::client::{CallError, builder, send_with_limit};
use crate::kubeconfig::identity;

/// The maximum size of an extender's response. It is large because an extender without a node cache returns whole Nodes.
const RESPONSE_BYTES_LIMIT: usize = 64 << 20;

/// The `tlsConfig` section of a scheduler extender's configuration.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ExtenderTls {
    insecure: bool,
    server_name: String,
    cert_file: PathBuf,
    key_file: PathBuf,
    ca_file: PathBuf,
    cert_data: String,
    key_data: String,
    ca_data: String,
}

/// The HTTP client of a scheduler extender, which posts JSON to paths under one URL prefix. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ExtenderClient {
    client: Client,
    url_prefix: String,
}

/// Returns the PEM from `data` if it is set, and otherwise the content of `file`.
fn pem(name: &str, data: &str, file: &Path) -> Result<Vec<u8>, ConfigError> {
    if data.is_empty() && !file.as_os_str().is_empty() {
        let text = read(file).map_err(|error| error.below(format!("tlsConfig.{name}File")))?;
        return Ok(text.into_bytes());
    }
    let decoded = STANDARD.decode(data);
    decoded.map_err(|_| ConfigError::field(format!("tlsConfig.{name}Data"), "expected base64"))
}

impl ExtenderClient {
    /// Creates the client of an extender. As upstream, `enable_https` without a CA accepts any server certificate.
    ///
    /// # Errors
    ///
    /// Fails with the name of the extender's field that cannot be used.
    pub fn new(
        url_prefix: &str,
        enable_https: bool,
        tls: &ExtenderTls,
        timeout: Duration,
    ) -> Result<Self, ConfigError> {
        let url = Url::parse(url_prefix).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or_else(|| ConfigError::field("urlPrefix", "expected a URL such as https://HOST/PATH"))?;
        require(
            tls.server_name.is_empty(),
            "tlsConfig.serverName",
            "is not supported: use a name or address of the certificate in urlPrefix",
        )?;
        let ca = pem("ca", &tls.ca_data, &tls.ca_file)?;
        require(ca.is_empty() || !tls.insecure, "tlsConfig.insecure", "must not be set with a CA")?;
        let trust = if tls.insecure || (enable_https && ca.is_empty()) || url.scheme() == "http" {
            Trust::SkipVerify
        } else {
            Trust::Bundle(&ca)
        };
        let chain = pem("cert", &tls.cert_data, &tls.cert_file)?;
        let key = pem("key", &tls.key_data, &tls.key_file)?;
        let has_identity = !chain.is_empty() || !key.is_empty();
        let identity = has_identity.then(|| identity(("tlsConfig.certFile", &chain), ("tlsConfig.keyFile", &key)));
        let tls =
            client_tls(trust, identity.transpose()?).map_err(|error| ConfigError::field("tlsConfig.caFile", error))?;
        let client = builder(tls, None).user_agent("kube-scheduler").redirect(Policy::none()).timeout(timeout);
        Ok(Self {
            client: client.build().map_err(|error| ConfigError::field("tlsConfig", error))?,
            url_prefix: url_prefix.trim_end_matches('/').to_owned(),
        })
    }

    /// Posts JSON to `URL_PREFIX/VERB` and returns the body of the response.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or the response is not a success.
    pub async fn post(&self, verb: &str, json: Vec<u8>) -> Result<Vec<u8>, CallError> {
        let request = self.client.post(format!("{}/{verb}", self.url_prefix));
        let request = request.header(CONTENT_TYPE, "application/json").body(json);
        send_with_limit(request, RESPONSE_BYTES_LIMIT).await
    }
}
