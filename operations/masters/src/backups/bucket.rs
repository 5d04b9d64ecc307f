//! Stores snapshots in a folder of an S3-compatible bucket. An uploaded object becomes visible only when it is complete.

mod transport;

use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential};
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig, StaticCredentialProvider};
use tls_verify::{CaVerifier, SkipVerify};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::Saved;

/// The size of one part of an upload to or download from an S3 bucket. Each request carries one part, and a transfer holds one part in
/// memory.
const PART_BYTES: u64 = 8 << 20;
const RETRIES: usize = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The value of `--etcd-s3-proxy` that means that no proxy is used, even if the environment names one.
const NO_PROXY: &str = "none";
const AMAZON: &str = "s3.amazonaws.com";

/// The values of the `--etcd-s3-*` flags. Each field is named after its flag without that prefix.
#[derive(Default)]
pub struct BucketOptions {
    pub endpoint: Option<String>,
    /// The CA certificates of the S3 endpoint, in PEM.
    pub endpoint_ca: Option<String>,
    pub skip_ssl_verify: bool,
    pub insecure: bool,
    pub access_key: Option<String>,
    pub secret_key: Option<String>,
    pub session_token: Option<String>,
    pub bucket: Option<String>,
    /// Whether the bucket's name is part of the host name (virtual-hosted style). By default that is the case only for Amazon.
    pub lookup_by_dns: Option<bool>,
    pub region: String,
    pub folder: Option<String>,
    pub proxy: Option<String>,
    pub timeout: Duration,
}

#[derive(Clone)]
pub struct Bucket {
    client: AmazonS3,
    name: String,
    folder: Key,
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("s3://{}/{}", self.name, self.folder).trim_end_matches('/'))
    }
}

fn given(flag: &Option<String>) -> Option<&str> {
    flag.as_deref().map(str::trim).filter(|text| !text.is_empty())
}

/// The URL of the bucket.
fn url(options: &BucketOptions, bucket: &str) -> Result<String> {
    let is_name = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    ensure!(
        is_name(bucket),
        "--etcd-s3-bucket: {bucket:?} is not a bucket's name; a folder goes into --etcd-s3-folder"
    );
    ensure!(is_name(&options.region), "--etcd-s3-region: expected a name such as eu-west-1");
    let endpoint = given(&options.endpoint).unwrap_or(AMAZON).trim_end_matches('/');
    let (scheme, host) = match (endpoint.split_once("://"), options.insecure) {
        (Some(both @ ("http" | "https", _)), _) => both,
        (_, true) => ("http", endpoint),
        (_, false) => ("https", endpoint),
    };
    let host = match host {
        AMAZON => &format!("s3.{}.amazonaws.com", options.region),
        host => host,
    };
    let suits_dns = host.ends_with(".amazonaws.com") && !bucket.contains('.');
    let by_dns = options.lookup_by_dns.unwrap_or(suits_dns);
    let url = if by_dns { format!("{scheme}://{bucket}.{host}") } else { format!("{scheme}://{host}/{bucket}") };
    ensure!(
        !host.contains("://") && url.parse::<http::Uri>().is_ok() && url::Url::parse(&url).is_ok(),
        "--etcd-s3-endpoint: {url:?} is not a valid URL; expected HOST[:PORT]"
    );
    Ok(url)
}

/// Builds the HTTP client. The S3 library's own would verify certificates by other rules than the rest of Xebec and Go's clients.
fn http_client(options: &BucketOptions, url: &str) -> Result<reqwest::Client> {
    let tls = if options.skip_ssl_verify {
        SkipVerify::certificate_and_signature().client_config()
    } else {
        let bundle = options.endpoint_ca.as_deref().map(str::as_bytes);
        CaVerifier::with_system(bundle).context("--etcd-s3-endpoint-ca")?.client_config()
    };
    // A compressed response would hide the size of an object.
    let client = reqwest::Client::builder().no_gzip().no_brotli().no_zstd().no_deflate();
    let client = client
        .tls_backend_preconfigured(tls)
        .https_only(!url.starts_with("http:"))
        .http1_only()
        .user_agent(concat!("xebec/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(options.timeout);
    let variables = dialer::ProxySettings::from_environment().or_all_proxy();
    let proxy = match given(&options.proxy) {
        Some(NO_PROXY) => None,
        given => given.or(variables.proxy_url(url)),
    };
    let client = match proxy {
        Some(proxy) => client.proxy(reqwest::Proxy::all(proxy).context("--etcd-s3-proxy")?),
        // Otherwise the client would read the variables by a rule of its own.
        None => client.no_proxy(),
    };
    client.build().context("--etcd-s3")
}

/// Converts an error of the S3 client to an error with a one-line message. Underlying causes that the message already contains are not
/// repeated.
fn brief(error: object_store::Error) -> anyhow::Error {
    anyhow!(health::describe(&error).replace('\n', " "))
}

impl Bucket {
    /// Creates the bucket's client and validates the flags, without sending any request.
    pub fn new(options: &BucketOptions) -> Result<Self> {
        let name = given(&options.bucket).context("--etcd-s3 needs --etcd-s3-bucket")?;
        let url = url(options, name)?;
        // Without them the client would ask a cloud's metadata address.
        let Some((access_key, secret_key)) = given(&options.access_key).zip(given(&options.secret_key)) else {
            bail!(
                "--etcd-s3 needs --etcd-s3-access-key and --etcd-s3-secret-key, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            );
        };
        let token = given(&options.session_token);
        ensure!(
            ![access_key, token.unwrap_or_default()].concat().contains(char::is_control),
            "--etcd-s3-access-key and --etcd-s3-session-token must each be on one line"
        );
        let credential = || AwsCredential {
            key_id: access_key.to_owned(),
            secret_key: secret_key.to_owned(),
            token: token.map(str::to_owned),
        };
        let transport = transport::Transport {
            client: http_client(options, &url)?,
            credential: Arc::new(credential()),
            region: options.region.clone(),
        };
        let builder = AmazonS3Builder::new()
            .with_http_connector(transport)
            .with_retry(RetryConfig { max_retries: RETRIES, ..RetryConfig::default() })
            .with_region(&options.region)
            .with_bucket_name(name)
            // The URL has the bucket in either style, so the client must not add it.
            .with_endpoint(url)
            .with_virtual_hosted_style_request(true)
            // Not every storage has it.
            .with_disable_bulk_delete(true)
            .with_credentials(Arc::new(StaticCredentialProvider::new(credential())));
        Ok(Self {
            client: builder.build().map_err(brief).context("--etcd-s3")?,
            name: name.to_owned(),
            folder: Key::parse(given(&options.folder).unwrap_or_default()).context("--etcd-s3-folder")?,
        })
    }

    fn key(&self, name: &str) -> Result<Key> {
        Ok(Key::parse(format!("{}/{name}", self.folder))?)
    }

    /// Lists all objects in the bucket's backup folder, the oldest first.
    pub async fn list(&self) -> Result<Vec<Saved>> {
        let listed = self.client.list_with_delimiter(Some(&self.folder)).await;
        let listed = listed.map_err(brief).with_context(|| format!("cannot list {self}"))?;
        let saved = listed.objects.into_iter().filter_map(|object| {
            let modified = Timestamp::from_second(object.last_modified.timestamp()).ok()?;
            Some(Saved::new(object.location.filename()?.to_owned(), object.size, modified))
        });
        let mut saved: Vec<_> = saved.collect();
        saved.sort();
        Ok(saved)
    }

    /// Returns whether the bucket has an object with this name. It also returns false if the request fails.
    pub(super) async fn has(&self, name: &str) -> Result<bool> {
        Ok(self.client.head(&self.key(name)?).await.is_ok())
    }

    /// Uploads a file to the bucket under the file's name.
    pub async fn upload(&self, file: &Path) -> Result<()> {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let uploaded = self.put(tokio::fs::File::open(file).await?, &self.key(&name)?).await;
        uploaded.with_context(|| format!("cannot upload {} to {self}", file.display()))
    }

    /// Lists the objects in the S3 bucket's subfolder `folder`, and returns those of their names that sort after `offset`.
    pub(super) async fn names_after(&self, folder: &str, offset: &str) -> Result<Vec<String>> {
        let offset = self.key(&format!("{folder}/{offset}"))?;
        let listed = self.client.list_with_offset(Some(&self.key(folder)?), &offset);
        let names = listed.map_ok(|object| object.location.filename().unwrap_or_default().to_owned());
        names.try_collect().await.map_err(brief).with_context(|| format!("cannot list {self}"))
    }

    pub(super) async fn read(&self, name: &str) -> Result<Bytes> {
        let key = self.key(name)?;
        let read = async { self.client.get(&key).await?.bytes().await };
        read.await.map_err(brief).with_context(|| format!("cannot download {self}/{name}"))
    }

    pub(super) async fn write(&self, name: &str, content: impl AsyncRead + Unpin) -> Result<()> {
        self.put(content, &self.key(name)?).await.with_context(|| format!("cannot upload to {self}"))
    }

    async fn put(&self, mut file: impl AsyncRead + Unpin, key: &Key) -> Result<()> {
        let mut part = read_part(&mut file).await?;
        if (part.len() as u64) < PART_BYTES {
            return self.client.put(key, part.into()).await.map(drop).map_err(brief);
        }
        let mut upload = self.client.put_multipart(key).await.map_err(brief)?;
        let send = async {
            while !part.is_empty() {
                upload.put_part(part.into()).await.map_err(brief)?;
                part = read_part(&mut file).await?;
            }
            upload.complete().await.map(drop).map_err(brief)
        };
        let sent = send.await;
        if sent.is_err() {
            // The first error says more.
            let _ = upload.abort().await;
        }
        sent
    }

    /// Downloads the snapshot `name` to `file`. The file gets its final name only after its checksums were verified.
    pub async fn download(&self, name: &str, file: &Path) -> Result<()> {
        let failed = || format!("cannot download {self}/{name}");
        let size = self.client.head(&self.key(name)?).await.map_err(brief).with_context(failed)?.size;
        let starts = stream::iter((0..size).step_by(PART_BYTES as usize));
        let parts = starts.then(|start| self.read_range(name, start..size.min(start + PART_BYTES)));
        super::save(file, Box::pin(parts)).await.map(drop).with_context(failed)
    }

    pub async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        self.client.get_range(&self.key(name)?, range).await.map_err(brief)
    }

    pub async fn delete(&self, name: &str) -> Result<()> {
        let deleted = self.client.delete(&self.key(name)?).await;
        deleted.map_err(brief).with_context(|| format!("cannot delete {self}/{name}"))
    }
}

async fn read_part(file: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>> {
    let mut part = Vec::new();
    file.take(PART_BYTES).read_to_end(&mut part).await?;
    Ok(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Serves a fake Amazon S3 bucket with Object Lock. It rejects the first upload with `RequestTimeout`. Its listing includes the prefix
    /// `prod//`, as a key like `prod//notes` would cause.
    async fn amazon(listener: tokio::net::TcpListener) {
        use tokio::io::AsyncWriteExt;
        let listing = "<ListBucketResult><Contents><Key>prod/a.snapshot</Key><Size>5</Size><LastModified>2030-01-01T00:00:00Z</LastModified>\
                       </Contents><CommonPrefixes><Prefix>prod//</Prefix></CommonPrefixes></ListBucketResult>";
        for number in 0.. {
            let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
            while !(request.ends_with(b"hello") || request.starts_with(b"GET") && request.ends_with(b"\r\n\r\n")) {
                assert!(stream.read_buf(&mut request).await.unwrap() > 0);
            }
            let request = String::from_utf8_lossy(&request);
            let (status, body) = match number {
                _ if request.starts_with("GET") => (200, listing),
                _ if !request.contains("SignedHeaders=content-md5;") => (403, ""),
                0 => (400, "<Error><Code>RequestTimeout</Code></Error>"),
                _ if request.contains("content-md5: XUFAKrxLKna5cZ2REBfFkg==") => (200, ""),
                _ => (400, "<Error><Code>InvalidRequest</Code></Error>"),
            };
            let head =
                format!("HTTP/1.1 {status} \r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}", body.len());
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn uploads_and_listings_are_accepted_by_a_fake_s3_server_that_enforces_amazons_rules() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let text = |text: &str| Some(text.to_owned());
        let bucket = Bucket::new(&BucketOptions {
            endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
            access_key: text("access"),
            secret_key: text("secret"),
            bucket: text("backups"),
            folder: text("prod"),
            proxy: text(NO_PROXY),
            timeout: Duration::from_secs(60),
            ..BucketOptions::default()
        })
        .unwrap();
        tokio::spawn(amazon(listener));
        bucket.write("a.snapshot", &b"hello"[..]).await.unwrap();
        let listed = bucket.list().await.unwrap();
        assert_eq!(Vec::from_iter(listed.iter().map(|saved| &saved.name)), ["a.snapshot"]);
    }

    /// Serves an empty bucket over TLS, with a certificate as `openssl req -x509` makes it. Returns the address and the certificate.
    async fn self_signed_storage() -> (String, String) {
        use tokio::io::AsyncWriteExt;
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let config = tokio_rustls::rustls::ServerConfig::builder_with_provider(Arc::new(tls_verify::provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = config.with_single_cert(vec![certificate.der().clone()], key.into()).unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            loop {
                let Ok(mut stream) = acceptor.accept(listener.accept().await.unwrap().0).await else { continue };
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    assert!(stream.read_buf(&mut request).await.unwrap() > 0);
                }
                let response = "HTTP/1.1 200 \r\nconnection: close\r\ncontent-length: 19\r\n\r\n<ListBucketResult/>";
                stream.write_all(response.as_bytes()).await.unwrap();
                stream.flush().await.unwrap();
            }
        });
        (address, certificate.pem())
    }

    #[tokio::test]
    async fn self_signed_storage_is_trusted_only_if_its_certificate_is_given_or_verification_is_off() {
        let ((address, own), (_, other)) = (self_signed_storage().await, self_signed_storage().await);
        let text = |text: &str| Some(text.to_owned());
        for (endpoint_ca, skip_ssl_verify, is_trusted) in
            [(Some(own), false, true), (Some(other), false, false), (None, false, false), (None, true, true)]
        {
            let bucket = Bucket::new(&BucketOptions {
                endpoint: text(&address),
                endpoint_ca,
                skip_ssl_verify,
                access_key: text("access"),
                secret_key: text("secret"),
                bucket: text("backups"),
                proxy: text(NO_PROXY),
                timeout: Duration::from_secs(60),
                ..BucketOptions::default()
            });
            let error = bucket.unwrap().list().await.err().map(|error| format!("{error:#}"));
            assert_eq!(error.is_none(), is_trusted, "{error:?}");
            assert!(error.as_ref().is_none_or(|error| error.contains("certificate")), "{error:?}");
        }
    }

    #[test]
    fn s3_bucket_url_is_built_from_the_endpoint_region_tls_and_lookup_options() {
        for (endpoint, insecure, lookup_by_dns, expect) in [
            ("", false, None, Some("https://b.s3.eu-west-1.amazonaws.com")),
            ("nas:9000", false, None, Some("https://nas:9000/b")),
            ("[::1]:9000", true, None, Some("http://[::1]:9000/b")),
            ("http://nas/", false, Some(true), Some("http://b.nas")),
            ("s3://nas", false, None, None),
            ("nas:port", false, None, None),
        ] {
            let options = BucketOptions {
                endpoint: Some(endpoint.into()),
                region: "eu-west-1".into(),
                insecure,
                lookup_by_dns,
                ..BucketOptions::default()
            };
            assert_eq!(url(&options, "b").ok().as_deref(), expect, "{endpoint}");
        }
    }
}
