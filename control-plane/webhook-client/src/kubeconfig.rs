//! Parses a webhook's kubeconfig: the server, the trusted CAs, and the credentials.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/clientcmd`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config_files::{ConfigError, beside, decode, parse, read, require};
use dialer::{Trust, client_tls};
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Client, Proxy, RequestBuilder, Url};
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
struct Cluster {
    server: String,
    certificate_authority: PathBuf,
    certificate_authority_data: String,
    insecure_skip_tls_verify: bool,
    proxy_url: Option<String>,
    /// The kubeconfig field `disable-compression`. It is accepted but ignored, because the webhook client never asks for compression.
    #[serde(rename = "disable-compression")]
    _disable_compression: bool,
    #[serde(rename = "extensions")]
    _extensions: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct User {
    client_certificate: PathBuf,
    client_certificate_data: String,
    client_key: PathBuf,
    client_key_data: String,
    token: String,
    #[serde(rename = "tokenFile")]
    token_file: Option<PathBuf>,
    username: String,
    password: Option<String>,
    #[serde(rename = "extensions")]
    _extensions: IgnoredAny,
}

pub(crate) struct Connection {
    pub server: Url,
    client: Client,
    authorization: Option<HeaderValue>,
}

impl Connection {
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        Self::parse(&read(file)?, file).map_err(|error| error.in_file(file))
    }

    fn parse(text: &str, file: &Path) -> Result<Self, ConfigError> {
        let document = parse(text)?;
        let context: Value = entry(&document, "context", &document["current-context"])?;
        let cluster: Cluster = entry(&document, "cluster", &context["cluster"])?;
        let user = User::named(&document, &context["user"], file)?;
        let server = Url::parse(&cluster.server).ok();
        let server = server.filter(|url| matches!(url.scheme(), "http" | "https"));
        let server =
            server.ok_or_else(|| ConfigError::field("cluster.server", "expected a URL such as https://HOST/PATH"))?;
        let field = "cluster.certificate-authority";
        let ca = pem(field, &cluster.certificate_authority_data, &cluster.certificate_authority, file)?;
        require(
            ca.is_empty() || !cluster.insecure_skip_tls_verify,
            field,
            "must not be set with insecure-skip-tls-verify",
        )?;
        // Plain HTTP must work on a machine without CAs. No redirect is followed.
        let trust = if cluster.insecure_skip_tls_verify || server.scheme() == "http" {
            Trust::SkipVerify
        } else {
            Trust::Bundle(&ca)
        };
        let tls = client_tls(trust, user.identity(file)?).map_err(|error| ConfigError::field(field, error))?;
        let proxy = cluster.proxy_url.map(Proxy::all).transpose();
        let proxy = proxy.map_err(|error| ConfigError::field("cluster.proxy-url", error))?;
        let client = crate::client::builder(tls, proxy)
            .redirect(Policy::none())
            .build()
            .map_err(|error| ConfigError::field("cluster", error))?;
        Ok(Self { server, client, authorization: user.authorization()? })
    }

    pub fn post(&self) -> RequestBuilder {
        let request = self.client.post(self.server.clone());
        match &self.authorization {
            Some(value) => request.header(AUTHORIZATION, value),
            None => request,
        }
    }
}

impl User {
    /// Returns the user of the kubeconfig `document`, which was read from `file`.
    pub(crate) fn named(document: &Value, name: &Value, file: &Path) -> Result<Self, ConfigError> {
        let mut user: User = entry(document, "user", name)?;
        if let Some(named) = &user.token_file {
            user.token = read(&beside(file, named))?.trim().to_owned();
        }
        Ok(user)
    }

    /// Returns the header `Authorization` for the user's token or password.
    pub(crate) fn authorization(&self) -> Result<Option<HeaderValue>, ConfigError> {
        let text = match (self.token.as_str(), self.username.as_str()) {
            ("", "") => return Ok(None),
            ("", name) => {
                format!("Basic {}", STANDARD.encode(format!("{name}:{}", self.password.as_deref().unwrap_or_default())))
            }
            (token, _) => format!("Bearer {token}"),
        };
        let mut value =
            HeaderValue::try_from(text).map_err(|_| ConfigError::field("user.token", "expected one line of text"))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    pub(crate) fn identity(&self, file: &Path) -> Result<Option<Arc<dyn ResolvesClientCert>>, ConfigError> {
        let (certificate_field, key_field) = ("user.client-certificate", "user.client-key");
        let chain = pem(certificate_field, &self.client_certificate_data, &self.client_certificate, file)?;
        let key = pem(key_field, &self.client_key_data, &self.client_key, file)?;
        if chain.is_empty() && key.is_empty() {
            return Ok(None);
        }
        identity((certificate_field, &chain), (key_field, &key)).map(Some)
    }
}

/// Builds a client identity from a PEM certificate chain and key, each given with the name of its field for errors.
pub(crate) fn identity(
    (certificate_field, chain): (&str, &[u8]),
    (key_field, key): (&str, &[u8]),
) -> Result<Arc<dyn ResolvesClientCert>, ConfigError> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(chain).flatten().collect();
    require(!chain.is_empty(), certificate_field, "expected a certificate in PEM")?;
    let key = PrivateKeyDer::from_pem_slice(key).ok();
    let key = key.and_then(|key| rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).ok());
    let key = key.ok_or_else(|| ConfigError::field(key_field, "expected a private key in PEM"))?;
    Ok(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))))
}

/// Returns the kubeconfig's context, cluster or user called `name`, or the only one if no name is given.
fn entry<T: DeserializeOwned>(document: &Value, what: &str, name: &Value) -> Result<T, ConfigError> {
    let list = format!("{what}s");
    let entries = document[&list].as_array().map_or(&[][..], Vec::as_slice);
    let found = match (name.as_str().unwrap_or_default(), entries) {
        ("", [only]) => Some(only),
        ("", _) | (_, []) => None,
        _ => {
            let found = entries.iter().find(|entry| entry["name"] == *name);
            Some(found.ok_or_else(|| ConfigError::field(&list, format!("none is named {name}")))?)
        }
    };
    let fields = found.and_then(|entry| entry.get(what)).cloned();
    decode(fields.unwrap_or_else(|| json!({}))).map_err(|error| error.below(what))
}

/// Reads the PEM of a kubeconfig field such as `client-key`, which is given either as base64 in `data` or as the path `named`. A relative
/// path is resolved against the kubeconfig `file`. The result is empty if neither is set.
fn pem(field: &str, data: &str, named: &Path, file: &Path) -> Result<Vec<u8>, ConfigError> {
    if !data.is_empty() || named.as_os_str().is_empty() {
        let decoded = STANDARD.decode(data.split_whitespace().collect::<String>());
        return decoded.map_err(|_| ConfigError::field(format!("{field}-data"), "expected base64"));
    }
    let text = read(&beside(file, named)).map_err(|error| error.below(field))?;
    require(!text.is_empty(), field, "the file is empty")?;
    Ok(text.into_bytes())
}
