//! The Corefile directive `forward`, which says which DNS names are forwarded to which resolvers.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hickory_proto::rr::Name;

use super::{ConfigError, Context, Directive, within, zones};
use crate::dns::forward::{Forwarder, Options};
use crate::dns::outcome::Outcome;
use crate::dns::resolv_conf::nameservers;

#[derive(Debug)]
enum Target {
    Host,
    /// The Corefile directive `forward` names the cluster DNS itself as its target, so the lookup continues in the main server block.
    Main,
    Resolvers(Arc<Forwarder>),
}

#[derive(Debug)]
pub(super) struct Forward {
    from: Vec<Name>,
    except: Vec<Name>,
    target: Target,
}

fn addresses(word: &str, context: &mut Context<'_>) -> Result<Vec<SocketAddr>, ConfigError> {
    let plain = word.strip_prefix("dns://").unwrap_or(word);
    let usual_port = |address| SocketAddr::new(address, 53);
    let found: Vec<_> = match plain.parse().or(plain.parse().map(usual_port)) {
        Ok(address) => vec![address],
        Err(_) => nameservers(context.file(word).unwrap_or_default()).collect(),
    };
    if found.is_empty() { Err(ConfigError::Resolver(word.to_owned())) } else { Ok(found) }
}

fn target(to: &[&str], options: Options, context: &mut Context<'_>) -> Result<Target, ConfigError> {
    let (mut resolvers, mut host) = (Vec::new(), false);
    for word in to {
        match *word {
            "/etc/resolv.conf" => host = true,
            _ => resolvers.extend(addresses(word, context)?),
        }
    }
    // In CoreDNS's pod, 127.0.0.1 is CoreDNS.
    let is_own = |ip: IpAddr| ip == Ipv4Addr::LOCALHOST || context.own.contains(&ip);
    match resolvers.iter().find(|to| to.port() == 53 && is_own(to.ip())) {
        Some(own) if context.is_main || to.len() > 1 => Err(ConfigError::Loop(own.ip())),
        Some(_) => Ok(Target::Main),
        None if resolvers.is_empty() && options == Options::default() => Ok(Target::Host),
        None => Ok(Target::Resolvers(Arc::new(Forwarder::new(&resolvers, host, options)))),
    }
}

impl Forward {
    pub(super) fn read(directive: &Directive, context: &mut Context<'_>) -> Result<Forward, ConfigError> {
        let arguments = directive.arguments();
        let Some((from, to)) = arguments.split_first().filter(|(_, to)| !to.is_empty()) else {
            return Err(ConfigError::Usage("forward ZONE RESOLVER…"));
        };
        let (mut except, mut options) = (Vec::new(), Options::default());
        for option in &directive.block {
            match (option.name.as_str(), option.arguments().as_slice()) {
                ("except", names) => except.extend(zones(names)?),
                ("force_tcp", []) => options.force_tcp = true,
                ("policy", ["sequential"]) => options.sequential = true,
                ("policy", ["random" | "round_robin"]) => options.sequential = false,
                _ => context.unsupported(option),
            }
        }
        Ok(Forward { from: zones(&[from])?, except, target: target(to, options, context)? })
    }

    pub(super) fn takes(&self, name: &Name) -> bool {
        within(&self.from, name) && !within(&self.except, name)
    }

    /// Returns the outcome that forwards the query to this directive's resolvers, or `None` if the lookup continues in the Corefile's main
    /// server block.
    pub(super) fn outcome(&self) -> Option<Outcome> {
        match &self.target {
            Target::Host => Some(Outcome::Forward(None)),
            Target::Main => None,
            Target::Resolvers(forwarder) => Some(Outcome::Forward(Some(forwarder.clone()))),
        }
    }
}
