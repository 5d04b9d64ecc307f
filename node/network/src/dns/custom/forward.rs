//! The Corefile directive `forward`, which says which DNS names are forwarded to which resolvers.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::Name;
use rustls::pki_types::ServerName;
use tls_verify::CaVerifier;

use super::protection::is_encrypted;
use super::{ConfigError, Context, Directive, Rejection, within, zones};
use crate::dns::forward::{Forwarder, Options};
use crate::dns::outcome::Outcome;
use crate::dns::resolv_conf::nameservers;
use crate::dns::resolver::Resolver;
use crate::dns::tls::{self, Trust};

/// The file that holds the system's CAs in the image of CoreDNS.
const SYSTEM_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";
/// The options of CoreDNS that only tune the use of resolvers. Ignoring them weakens no encryption.
const TUNING: [&str; 9] = [
    "expire",
    "failfast_all_unhealthy_upstreams",
    "failover",
    "health_check",
    "max_concurrent",
    "max_fails",
    "max_idle_conns",
    "next",
    "prefer_udp",
];

#[derive(Debug)]
enum Target {
    Host,
    /// The Corefile directive `forward` names the cluster DNS itself as its target, so the lookup continues in the main server block.
    Main,
    Resolvers(Arc<Forwarder>),
    /// The directive asks for encryption that cannot be set up, so its names get SERVFAIL.
    Rejected,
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
        None => {
            let resolvers = resolvers.into_iter().map(Resolver::new).collect();
            Ok(Target::Resolvers(Arc::new(Forwarder::new(resolvers, host, options))))
        }
    }
}

/// Reads `tls://IP[%NAME][:PORT]`, where NAME is what the resolver's certificate must have.
pub(super) fn tls_address(word: &str) -> Option<(SocketAddr, Option<ServerName<'static>>)> {
    let mut address = word.strip_prefix("tls://")?.to_owned();
    let mut name = None;
    if let Some(start) = address.find('%') {
        let end = address[start..].find([':', ']']).map_or(address.len(), |length| start + length);
        name = Some(ServerName::try_from(address.drain(start..end).skip(1).collect::<String>()).ok()?);
    }
    let usual_port = |address| SocketAddr::new(address, tls::PORT);
    Some((address.parse().or(address.parse().map(usual_port)).ok()?, name))
}

/// Reads the options of a `forward` over TLS that a plain one does not have.
fn trust(options: &[&Directive], context: &mut Context<'_>) -> Result<Trust, Rejection> {
    let mut trust = Trust::default();
    for option in options {
        let unknown = || Rejection::Option(Vec::from_iter(option.words()).join(" "));
        match (option.name.as_str(), option.arguments().as_slice()) {
            ("tls_servername", [name]) => {
                trust.name = Some(ServerName::try_from((*name).to_owned()).map_err(|_| unknown())?);
            }
            ("tls", [] | [SYSTEM_BUNDLE]) => trust.bundle.clear(),
            ("tls", [path]) => {
                let bundle = context.file(path).ok().map(str::as_bytes);
                let bundle = bundle.filter(|bundle| !bundle.is_empty() && CaVerifier::new(bundle).is_ok());
                trust.bundle = bundle.ok_or_else(|| Rejection::Bundle((*path).to_owned()))?.to_vec();
            }
            ("tls", _) => return Err(Rejection::ClientCertificate),
            (name, _) if TUNING.contains(&name) => context.unsupported(option),
            _ => return Err(unknown()),
        }
    }
    Ok(trust)
}

fn tls_target(
    to: &[&str],
    options: Options,
    others: &[&Directive],
    context: &mut Context<'_>,
) -> Result<Target, Rejection> {
    let addresses = to.iter().map(|word| tls_address(word).ok_or_else(|| Rejection::Resolver((*word).to_owned())));
    let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
    let trust = trust(others, context)?;
    let resolvers = addresses.into_iter().map(|(address, name)| {
        Resolver::with_tls(address, Some(Trust { name: name.or_else(|| trust.name.clone()), ..trust.clone() }))
    });
    let options = Options { force_tcp: true, ..options };
    Ok(Target::Resolvers(Arc::new(Forwarder::new(resolvers.collect(), false, options))))
}

impl Forward {
    pub(super) fn read(directive: &Directive, context: &mut Context<'_>) -> Result<Forward, ConfigError> {
        if !directive.words().any(is_encrypted) {
            return Forward::parse(directive, false, context);
        }
        let rejection = match Forward::parse(directive, true, context) {
            Ok(forward) => return Ok(forward),
            Err(ConfigError::Rejected(rejection)) => rejection,
            Err(_) => Rejection::Usage,
        };
        context.reject(directive.line, rejection);
        let from = directive.arguments.first().filter(|word| !is_encrypted(word));
        let from = from.and_then(|from| zones(&[from]).ok()).unwrap_or_else(|| vec![Name::root()]);
        let except = directive.block.iter().filter(|option| option.name == "except");
        let except = except.flat_map(|option| zones(&option.arguments()).unwrap_or_default()).collect();
        Ok(Forward { from, except, target: Target::Rejected })
    }

    fn parse(directive: &Directive, is_tls: bool, context: &mut Context<'_>) -> Result<Forward, ConfigError> {
        let arguments = directive.arguments();
        let Some((from, to)) = arguments.split_first().filter(|(_, to)| !to.is_empty()) else {
            return Err(ConfigError::Usage("forward ZONE RESOLVER…"));
        };
        let (mut except, mut options, mut others) = (Vec::new(), Options::default(), Vec::new());
        for option in &directive.block {
            match (option.name.as_str(), option.arguments().as_slice()) {
                ("except", names) => except.extend(zones(names)?),
                ("force_tcp", []) => options.force_tcp = true,
                ("policy", ["sequential"]) => options.sequential = true,
                ("policy", ["random" | "round_robin"]) => options.sequential = false,
                _ if is_tls => others.push(option),
                _ => context.unsupported(option),
            }
        }
        let from = zones(&[from])?;
        let target = if is_tls { tls_target(to, options, &others, context)? } else { target(to, options, context)? };
        Ok(Forward { from, except, target })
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
            Target::Rejected => Some(Outcome::empty(ResponseCode::ServFail)),
            Target::Resolvers(forwarder) => Some(Outcome::Forward(Some(forwarder.clone()))),
        }
    }
}
