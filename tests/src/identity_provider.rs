//! One HTTPS server on loopback that acts as an OIDC issuer and as the webhooks for token authentication, authorization, image policy and
//! audit.
//!
//! The webhooks require a client certificate. The token `hook:GROUP` authenticates the user `hooked` in that group. A user named
//! `asked:VERB:RESOURCE.GROUP` is authorized only for that verb on that resource, and the user `asked:*` is authorized for everything.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::UNIX_EPOCH;

use anyhow::Result;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair, RsaKeyPair};
use aws_lc_rs::{hmac, rsa};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::Certificates;

pub struct IdentityProvider {
    pub url: String,
    pub certificates: Certificates,
    state: Arc<Mutex<State>>,
    _folder: tempfile::TempDir,
}

struct State {
    url: String,
    is_down: bool,
    rsa: RsaKeyPair,
    ec: EcdsaKeyPair,
    /// The request bodies that were received, each with its path.
    received: Vec<(String, Value)>,
}

impl IdentityProvider {
    /// Starts the server, which serves until the test's process ends.
    pub fn start() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let certificates = Certificates::write(folder.path())?;
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let url = format!("https://{}", listener.local_addr()?);
        let state = Arc::new(Mutex::new(State {
            url: url.clone(),
            is_down: false,
            rsa: RsaKeyPair::generate(rsa::KeySize::Rsa2048)?,
            ec: EcdsaKeyPair::generate(&signature::ECDSA_P256_SHA256_FIXED_SIGNING)?,
            received: Vec::new(),
        }));
        let serving = serve(listener, tls(&certificates)?, state.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || runtime.block_on(serving));
        Ok(Self { url, certificates, state, _folder: folder })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// Sets whether the server simulates an outage, during which it responds with 503.
    pub fn set_down(&self, is_down: bool) {
        self.state().is_down = is_down;
    }

    pub fn rotate_rsa_key(&self) -> Result<()> {
        self.state().rsa = RsaKeyPair::generate(rsa::KeySize::Rsa2048)?;
        Ok(())
    }

    /// The bodies that were posted to a path.
    pub fn received(&self, path: &str) -> Vec<Value> {
        self.state().received.iter().filter(|(to, _)| to == path).map(|(_, body)| body.clone()).collect()
    }

    /// Returns a token of the user `jane` for the audience `xebec`. `claims` add to or replace the default claims.
    pub fn token(&self, algorithm: &str, claims: Value) -> Result<String> {
        self.state().token(algorithm, claims)
    }

    /// Writes `content` to a file named after the command-line flag `flag`, replacing any earlier content. Returns the argument
    /// `--FLAG=FILE`.
    pub fn flag(&self, flag: &str, content: impl ToString) -> Result<String> {
        let file = self.certificates.path(flag);
        std::fs::write(&file, content.to_string())?;
        Ok(format!("--{flag}={file}"))
    }

    /// Writes the kubeconfig of the webhook `tokens`, `access`, `images` or `audit`. Returns its path.
    pub fn kubeconfig(&self, webhook: &str) -> Result<String> {
        let kubeconfig = json!({
            "clusters": [{"name": "c", "cluster": {"server": format!("{}/{webhook}", self.url), "certificate-authority": "ca.crt"}}],
            "users": [{"name": "u", "user": {"client-certificate": "client.crt", "client-key": "client.key"}}],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}], "current-context": "x",
        });
        self.flag(webhook, kubeconfig)?;
        Ok(self.certificates.path(webhook))
    }

    /// Writes an authentication configuration with this issuer, and returns its `--authentication-config` flag. `jwt` has the other fields
    /// of the issuer's entry.
    pub fn authentication_config(&self, mut jwt: Value) -> Result<String> {
        let ca = std::fs::read_to_string(self.certificates.path("ca.crt"))?;
        jwt["issuer"] = json!({"url": self.url, "audiences": ["xebec"], "certificateAuthority": ca});
        let document =
            json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [jwt]});
        self.flag("authentication-config", document)
    }

    /// Writes an authorization configuration that asks the webhook first for requests that meet `condition`, and returns its
    /// `--authorization-config` flag.
    pub fn authorization_config(&self, condition: &str) -> Result<String> {
        let webhook = json!({
            "timeout": "30s", "subjectAccessReviewVersion": "v1", "failurePolicy": "Deny",
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": self.kubeconfig("access")?},
            "matchConditionSubjectAccessReviewVersion": "v1", "matchConditions": [{"expression": condition}],
        });
        let document = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": [
            {"type": "Webhook", "name": "hook", "webhook": webhook}, {"type": "Node", "name": "node"}, {"type": "RBAC", "name": "rbac"},
        ]});
        self.flag("authorization-config", document)
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

impl State {
    fn token(&self, algorithm: &str, mut claims: Value) -> Result<String> {
        let in_an_hour = UNIX_EPOCH.elapsed()?.as_secs() + 3600;
        for (name, value) in
            [("iss", json!(self.url)), ("aud", json!("xebec")), ("sub", json!("jane")), ("exp", json!(in_an_hour))]
        {
            claims[name] = claims.get(name).cloned().unwrap_or(value);
        }
        let header = json!({"alg": algorithm, "kid": if algorithm == "ES256" { "ec" } else { "rsa" }});
        let signed = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
        let (message, random, mut bytes) = (signed.as_bytes(), SystemRandom::new(), vec![0; 256]);
        match algorithm {
            "RS256" => self.rsa.sign(&signature::RSA_PKCS1_SHA256, &random, message, &mut bytes)?,
            "PS512" => self.rsa.sign(&signature::RSA_PSS_SHA512, &random, message, &mut bytes)?,
            "ES256" => bytes = self.ec.sign(&random, message)?.as_ref().into(),
            "HS256" => {
                bytes = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.rsa.public_key().as_ref()), message)
                    .as_ref()
                    .into()
            }
            _ => bytes.clear(),
        }
        Ok(format!("{signed}.{}", encode(bytes)))
    }

    fn keys(&self) -> Value {
        let rsa = rsa::PublicKeyComponents::<Vec<u8>>::from(self.rsa.public_key());
        let point = self.ec.public_key().as_ref();
        json!({"keys": [
            {"kty": "RSA", "kid": "rsa", "n": encode(rsa.n), "e": encode(rsa.e)},
            {"kty": "EC", "kid": "ec", "crv": "P-256", "x": encode(&point[1..33]), "y": encode(&point[33..])},
        ]})
    }

    fn respond(&mut self, path: &str, mut body: Value, has_certificate: bool) -> Result<(u16, String)> {
        Ok(match path {
            _ if self.is_down => (503, String::new()),
            "/.well-known/openid-configuration" => {
                (200, json!({"issuer": self.url, "jwks_uri": format!("{}/keys", self.url)}).to_string())
            }
            "/keys" => (200, self.keys().to_string()),
            "/groups" => (200, self.token("RS256", json!({"groups": ["distributed"]}))?),
            _ if !has_certificate => (401, String::new()),
            _ => {
                self.received.push((path.into(), body.clone()));
                body["status"] = review(path, &body["spec"]);
                (200, if path == "/audit" { String::new() } else { body.to_string() })
            }
        })
    }
}

fn review(path: &str, spec: &Value) -> Value {
    let text = |pointer: &str| spec.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    match (path, text("/token").strip_prefix("hook:"), text("/user").strip_prefix("asked:")) {
        ("/tokens", Some(group), _) => {
            json!({"authenticated": true, "user": {"username": "hooked", "groups": [group]}})
        }
        ("/access", _, Some(permission)) => {
            let [verb, resource, subresource, group] =
                ["verb", "resource", "subresource", "group"].map(|field| text(&format!("/resourceAttributes/{field}")));
            let needed = format!("{verb}:{resource}/{subresource}.{group}").replace("/.", ".");
            let allowed = permission == "*" || permission == needed;
            json!({"allowed": allowed, "denied": !allowed, "reason": "the webhook says so"})
        }
        ("/images", ..) => {
            json!({"allowed": text("/containers/0/image") != "banned", "reason": "it is banned"})
        }
        _ => json!({}),
    }
}

fn tls(certificates: &Certificates) -> Result<TlsAcceptor> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificates.path("ca.crt"))?)?;
    let clients = rustls::server::WebPkiClientVerifier::builder(roots.into()).allow_unauthenticated().build()?;
    let config = rustls::ServerConfig::builder().with_client_cert_verifier(clients).with_single_cert(
        vec![CertificateDer::from_pem_file(certificates.path("server.crt"))?],
        PrivateKeyDer::from_pem_file(certificates.path("server.key"))?,
    )?;
    Ok(Arc::new(config).into())
}

async fn serve(listener: std::net::TcpListener, tls: TlsAcceptor, state: Arc<Mutex<State>>) -> Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        tokio::spawn(connection(listener.accept().await?.0, tls.clone(), state.clone()));
    }
}

async fn connection(stream: TcpStream, tls: TlsAcceptor, state: Arc<Mutex<State>>) -> Result<()> {
    let stream = tls.accept(stream).await?;
    let has_certificate = stream.get_ref().1.peer_certificates().is_some();
    let service = hyper::service::service_fn(|request| respond(request, has_certificate, state.clone()));
    Ok(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await?)
}

async fn respond(
    request: Request<Incoming>,
    has_certificate: bool,
    state: Arc<Mutex<State>>,
) -> Result<Response<String>> {
    let (head, body) = request.into_parts();
    let body = serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default();
    let (code, body) = state.lock().expect("no holder panics").respond(head.uri.path(), body, has_certificate)?;
    Ok(Response::builder().status(code).header("content-type", "application/json").body(body)?)
}
