//! The arguments of `xebec explain-connection`.

use std::net::IpAddr;

use admin::explain_connection::{Options, Target};
use clap::Args;
use network_policy::{Key, Protocol};

use super::ClusterArgs;

/// Arguments of `xebec explain-connection`.
#[derive(Args, Debug, Clone)]
pub struct ExplainConnectionArgs {
    /// Who connects: NAMESPACE/POD or an IP address.
    #[arg(value_parser = target)]
    pub from: Target,
    /// Who is connected to: NAMESPACE/POD or an IP address.
    #[arg(value_parser = target)]
    pub to: Target,
    /// The destination's port. Behind a Service, that is the target port.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// TCP, UDP or SCTP.
    #[arg(long, value_name = "PROTOCOL", default_value = "TCP", value_parser = protocol)]
    pub protocol: Protocol,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl ExplainConnectionArgs {
    pub fn options(self) -> Options {
        Options {
            cluster: self.cluster.access(),
            from: self.from,
            to: self.to,
            port: self.port,
            protocol: self.protocol,
        }
    }
}

fn target(text: &str) -> anyhow::Result<Target> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(Target::Address(address.to_canonical()));
    }
    let is_name = |name: &str, others: &str| {
        let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || others.contains(c);
        name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(allowed)
    };
    match text.split_once('/') {
        Some((namespace, name)) if is_name(namespace, "-") && is_name(name, "-.") => {
            Ok(Target::Pod(Key::new(namespace, name)))
        }
        _ => anyhow::bail!("expected NAMESPACE/POD, such as default/web, or an IP address"),
    }
}

fn protocol(text: &str) -> anyhow::Result<Protocol> {
    Protocol::named(Some(&text.to_uppercase())).ok_or_else(|| anyhow::anyhow!("expected TCP, UDP or SCTP"))
}
