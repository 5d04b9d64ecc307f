//! Flags of `xebec kubeconfig`.

use std::path::PathBuf;
use std::time::Duration;

use admin::kubeconfig::{Destination, Options, User};
use anyhow::{Context, Result};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use super::ClusterArgs;
use super::state::parse_duration_with_days;

/// The shortest lifetime for which the API issues a certificate.
pub(super) const MIN_LIFETIME: Duration = Duration::from_secs(600);
const MAX_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Args, Debug, Clone)]
pub struct AccessArgs {
    /// Add the cluster to a kubeconfig, and keep all else in it; a file must follow as `--merge=FILE` [default: ~/.kube/config].
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true)]
    pub merge: Option<Option<PathBuf>>,
    /// Name of the cluster and its context [default: xebec- and the beginning of the UID of kube-system].
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub name: Option<String>,
    /// Another address that leads to a master. It need not be in --tls-san.
    #[arg(long, value_name = "https://HOST:PORT", value_parser = https_url)]
    pub server: Option<String>,
    /// Namespace of the context, and of --role.
    #[arg(long, short, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub namespace: Option<String>,
    /// Issue a certificate to this user, in place of your own credentials.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub user: Option<String>,
    /// Bind this ClusterRole to the user: in --namespace, or else in the whole cluster.
    #[arg(long, value_name = "NAME", requires = "user", value_parser = NonEmptyStringValueParser::new())]
    pub role: Option<String>,
    /// How long the user's certificate is valid.
    #[arg(long, value_name = "DURATION", default_value = "30d", requires = "user", value_parser = lifetime)]
    pub expires: Duration,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl AccessArgs {
    pub fn options(self) -> Options {
        Options {
            cluster: self.cluster.access(),
            destination: match self.merge {
                None => Destination::Stdout,
                Some(None) => Destination::DefaultFile,
                Some(Some(file)) => Destination::File(file),
            },
            name: self.name,
            server: self.server,
            namespace: self.namespace,
            user: self.user.map(|name| User { name, role: self.role, lifetime: self.expires }),
        }
    }
}

fn https_url(text: &str) -> Result<String> {
    let url = text.parse::<http::Uri>().ok();
    let url = url.filter(|url| url.scheme_str() == Some("https"));
    url.map(|_| text.to_owned()).context("expected https://HOST:PORT")
}

fn lifetime(text: &str) -> Result<Duration> {
    parse_duration_with_days(text)
        .filter(|time| (MIN_LIFETIME..=MAX_LIFETIME).contains(time))
        .context("expected a duration from 10m to 365d")
}
