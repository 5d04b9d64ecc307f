//! The copy of the admin kubeconfig outside the data directory, which only its owner can enter.

use std::path::PathBuf;

use admin::cluster::SHARED;
use anyhow::{Context, Result};
use clap::Args;
use pki::KubeconfigFile;

#[derive(Args, Debug, Clone)]
pub struct KubeconfigArgs {
    /// Also write the admin kubeconfig here [default with a mode, group or server: /etc/xebec/admin.kubeconfig].
    #[arg(long, value_name = "FILE")]
    write_kubeconfig: Option<PathBuf>,
    /// Mode of a copy of the admin kubeconfig, in octal. Whoever can read it controls the cluster [default: 600].
    // Text, so that YAML does not read it as a number.
    #[arg(long, value_name = "MODE", value_parser = |text: &str| mode(text).map(|_| text.to_owned()))]
    write_kubeconfig_mode: Option<String>,
    /// Group of that file, by name or number.
    #[arg(long, value_name = "GROUP", value_parser = group)]
    write_kubeconfig_group: Option<u32>,
    /// URL of the API in that file, such as a published port or a load balancer. Its host must be in the API's certificate
    /// [default: --api-vip, or the advertise address].
    #[arg(long, value_name = "URL", env = "XEBEC_KUBECONFIG_SERVER", value_parser = server)]
    write_kubeconfig_server: Option<String>,
}

impl KubeconfigArgs {
    pub fn file(&self) -> Option<KubeconfigFile> {
        let mode = self.write_kubeconfig_mode.as_deref().and_then(|text| mode(text).ok());
        let group = self.write_kubeconfig_group;
        let server = self.write_kubeconfig_server.clone();
        let is_wanted = mode.is_some() || group.is_some() || server.is_some();
        let path = self.write_kubeconfig.clone().or(is_wanted.then(|| SHARED.into()))?;
        Some(KubeconfigFile { path, mode, group, server })
    }
}

fn mode(text: &str) -> Result<u32> {
    let mode = u32::from_str_radix(text.trim_start_matches("0o"), 8).ok();
    mode.filter(|mode| *mode <= 0o777).context("expected an octal mode such as 644")
}

fn group(text: &str) -> Result<u32> {
    match text.parse() {
        Ok(id) => Ok(id),
        Err(_) => crate::nss::group_id(text).context("this machine has no such group"),
    }
}

fn server(text: &str) -> Result<String> {
    let is_url = text.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some("https"));
    is_url.then(|| text.to_owned()).context("expected https://HOST:PORT")
}
