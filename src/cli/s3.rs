//! The flags for snapshots in S3-compatible storage, named as k3s'. The aliases are those of `k3s etcd-snapshot`.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::{Args, ValueEnum};
use masters::backups::{Bucket, BucketOptions};

use crate::pem_file;

#[derive(Args, Debug, Clone)]
pub struct S3Args {
    /// Use S3-compatible storage for snapshots.
    #[arg(long, alias = "s3")]
    pub etcd_s3: bool,
    /// Host and port, or URL, of the storage [default: Amazon S3 in --etcd-s3-region].
    #[arg(long, alias = "s3-endpoint", value_name = "HOST[:PORT]")]
    pub etcd_s3_endpoint: Option<String>,
    /// CA of the endpoint's certificate, besides those of the system: a file, or its content in base64.
    #[arg(long, alias = "s3-endpoint-ca", value_name = "FILE")]
    pub etcd_s3_endpoint_ca: Option<PathBuf>,
    /// Do not verify the endpoint's certificate.
    #[arg(long, alias = "s3-skip-ssl-verify")]
    pub etcd_s3_skip_ssl_verify: bool,
    /// Use HTTP instead of HTTPS.
    #[arg(long, alias = "s3-insecure")]
    pub etcd_s3_insecure: bool,
    /// Access key.
    #[arg(long, alias = "s3-access-key", value_name = "KEY", env = "AWS_ACCESS_KEY_ID", hide_env_values = true)]
    pub etcd_s3_access_key: Option<String>,
    /// Secret key. Prefer the configuration file or the environment variable to the flag.
    #[arg(long, alias = "s3-secret-key", value_name = "KEY", env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true)]
    pub etcd_s3_secret_key: Option<String>,
    /// Session token of temporary credentials.
    #[arg(long, alias = "s3-session-token", value_name = "TOKEN", env = "AWS_SESSION_TOKEN", hide_env_values = true)]
    pub etcd_s3_session_token: Option<String>,
    /// Bucket; it must exist.
    #[arg(long, alias = "s3-bucket", value_name = "NAME")]
    pub etcd_s3_bucket: Option<String>,
    /// Whether the bucket is a part of the host name or of the path; `auto` is `dns` at Amazon, and `path` elsewhere.
    #[arg(long, alias = "s3-bucket-lookup-type", value_name = "TYPE", value_enum, ignore_case = true, default_value_t = BucketLookup::Auto)]
    pub etcd_s3_bucket_lookup_type: BucketLookup,
    /// Region of the bucket.
    #[arg(long, alias = "s3-region", value_name = "NAME", default_value = "us-east-1")]
    pub etcd_s3_region: String,
    /// Folder in the bucket; give each cluster its own.
    #[arg(long, alias = "s3-folder", value_name = "NAME")]
    pub etcd_s3_folder: Option<String>,
    /// Proxy for the storage, or `none` [default: that of HTTPS_PROXY and NO_PROXY].
    #[arg(long, alias = "s3-proxy", value_name = "URL")]
    pub etcd_s3_proxy: Option<String>,
    /// Timeout of one request, which carries at most 8 MiB.
    #[arg(long, alias = "s3-timeout", value_name = "DURATION", default_value = "5m", value_parser = timeout)]
    pub etcd_s3_timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BucketLookup {
    Auto,
    Dns,
    Path,
}

impl S3Args {
    /// Validates the S3 flags and returns the bucket that they name, without sending a request.
    pub fn bucket(&self) -> anyhow::Result<Bucket> {
        let flags = self.clone();
        let read_ca = |file: PathBuf| match inline_ca(file.as_os_str()) {
            Some(pem) => Ok(pem),
            None => pem_file::authorities(("etcd-s3-endpoint-ca", &file)),
        };
        Bucket::new(&BucketOptions {
            endpoint: flags.etcd_s3_endpoint,
            skip_ssl_verify: flags.etcd_s3_skip_ssl_verify,
            insecure: flags.etcd_s3_insecure,
            access_key: flags.etcd_s3_access_key,
            secret_key: flags.etcd_s3_secret_key,
            session_token: flags.etcd_s3_session_token,
            bucket: flags.etcd_s3_bucket,
            region: flags.etcd_s3_region,
            folder: flags.etcd_s3_folder,
            proxy: flags.etcd_s3_proxy,
            timeout: flags.etcd_s3_timeout,
            endpoint_ca: flags.etcd_s3_endpoint_ca.map(read_ca).transpose()?,
            lookup_by_dns: match flags.etcd_s3_bucket_lookup_type {
                BucketLookup::Auto => None,
                lookup => Some(lookup == BucketLookup::Dns),
            },
        })
    }

    /// Returns whether a flag names an S3 endpoint, bucket or folder.
    pub fn names_storage(&self) -> bool {
        [&self.etcd_s3_endpoint, &self.etcd_s3_bucket, &self.etcd_s3_folder].iter().any(|flag| flag.is_some())
    }

    /// Returns whether the flags ask the command to use S3 storage.
    pub fn is_given(&self) -> bool {
        self.etcd_s3 || self.names_storage()
    }
}

/// The certificates that a flag holds in base64 in the place of a file's name, as k3s allows.
pub fn inline_ca(value: &OsStr) -> Option<String> {
    let encoded = String::from_iter(value.to_str()?.split_whitespace());
    let pem = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    pem.contains("-----BEGIN CERTIFICATE-----").then_some(pem)
}

fn timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = super::state::parse_duration(text).filter(|timeout| !timeout.is_zero());
    timeout.ok_or("expected a duration such as 30s or 5m")
}
