//! Parses and evaluates the ConfigMap `coredns-custom` as k3s defines it: keys named `*.server` hold server blocks, and keys named
//! `*.override` hold more directives for the main block.
//!
//! Invalid parts are skipped and reported, and the rest takes effect. If such a part protects names, those get SERVFAIL. This module does
//! no I/O, and must not depend on the API or on sockets.

mod file;
mod forward;
mod hosts;
mod kubernetes;
mod protection;
mod rewrite;
mod syntax;
mod template;

use std::collections::BTreeMap;
use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};
use ipnet::IpNet;

use self::file::ZoneFile;
use self::forward::Forward;
use self::hosts::Hosts;
use self::kubernetes::Kubernetes;
use self::rewrite::Rewrite;
use self::syntax::{Directive, SyntaxError};
use self::template::Template;
use super::outcome::Outcome;

/// The data of the ConfigMap `coredns-custom`: the text of each file, by key.
pub(super) type Files = BTreeMap<String, String>;

/// Returns the keys of `edited` that keep their text in `former`, as CoreDNS keeps its configuration: those that do not parse, and those
/// that lose their protection to a new mistake. A key that newly asks for protection is not among them, so that it fails closed.
pub(super) fn kept_keys(edited: &Files, former: &Files) -> Vec<String> {
    let keeps = |key: &String, text: &String| {
        let is_read = key.ends_with(".override") || key.ends_with(".server");
        let Some(old) = former.get(key).filter(|old| is_read && syntax::parse(old).is_ok()) else {
            return false;
        };
        let mistakes = |files| Custom::read(files, &[]).1.iter().filter(|problem| problem.key == *key).count();
        match (protection::is_mentioned_in(old), protection::is_mentioned_in(text)) {
            (false, true) => false,
            (true, false) if mistakes(edited) > mistakes(former) => true,
            _ => syntax::parse(text).is_err(),
        }
    };
    edited.iter().filter(|(key, text)| keeps(key, text)).map(|(key, _)| key.clone()).collect()
}

/// The directory at which k3s mounts the ConfigMap `coredns-custom` in its CoreDNS pods.
const MOUNT: &str = "/etc/coredns/custom/";

/// An error in the ConfigMap `coredns-custom`, with the ConfigMap key and the line at which it occurs. The part of the configuration that
/// has the error is ignored.
#[derive(Debug, thiserror::Error)]
#[error("{key}, line {line}: {error}")]
pub(super) struct Problem {
    key: String,
    line: usize,
    error: ConfigError,
}

impl Problem {
    /// Returns whether names get SERVFAIL because of this problem.
    pub(super) fn fails_names(&self) -> bool {
        matches!(self.error, ConfigError::Rejected(_))
    }
}

/// The reason why a directive that protects names cannot take effect.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("acl is not supported")]
    Acl,
    #[error("an acl or a forward over TLS is in a part that is ignored")]
    Skipped,
    #[error("expected `forward ZONE tls://IP…`, with valid zones")]
    Usage,
    #[error("each resolver of a forward over TLS must be tls://IP or tls://IP:PORT, but one is {0:?}")]
    Resolver(String),
    #[error("{0:?} is not a valid option of a forward over TLS")]
    Option(String),
    #[error("client certificates are not supported")]
    ClientCertificate,
    #[error("{0:?} must be a key of the ConfigMap that holds CAs in PEM, named as {MOUNT}KEY")]
    Bundle(String),
}

#[derive(Debug, thiserror::Error)]
enum ConfigError {
    #[error("{0}, so the names that it may cover get SERVFAIL")]
    Rejected(#[from] Rejection),
    #[error("{0}. Nodes keep the key's last valid text, or else ignore it")]
    Syntax(SyntaxError),
    #[error("the key is ignored: its name must end in .server or .override, or a directive must name it as a file")]
    UnusedKey,
    #[error("{0:?} is ignored: the directives are file, forward, hosts, kubernetes, rewrite and template")]
    Directive(String),
    #[error("the option {0:?} is not supported and has no effect")]
    Option(String),
    #[error("the directive is ignored: expected `{0}`")]
    Usage(&'static str),
    #[error("{0:?} is not a domain name")]
    Name(String),
    #[error("{0:?} is ignored: only plain DNS on port 53 is served")]
    Listener(String),
    #[error(
        "{0:?} is ignored: expected `ZONE {{ DIRECTIVES }}`; directives alone go into a key that ends in .override"
    )]
    NoBlock(String),
    #[error("the zone {0} is ignored: an earlier block has it; for \".\" use a key that ends in .override")]
    DuplicateZone(Name),
    #[error("the file {0:?} is not in the ConfigMap: add it as a key, and name it {MOUNT}KEY")]
    NoFile(String),
    #[error("the zone file {0:?} is ignored: {1}")]
    ZoneFile(String, file::RecordError),
    #[error("the hosts entry {0:?} is ignored: expected an IP address and names")]
    HostsEntry(String),
    #[error("forward is ignored: {0:?} is not IP, IP:PORT, tls://IP or /etc/resolv.conf")]
    Resolver(String),
    #[error("forward is ignored: {0} is the cluster DNS itself")]
    Loop(IpAddr),
    #[error("the directive is ignored: {0}")]
    Regex(#[from] regex::Error),
    #[error("template is ignored: {0:?} is not one of .Name, .Zone, .Type, .Class, .Group.NAME and `index .Match N`")]
    Expression(String),
    #[error("template is ignored: {0:?} is not a record: {1}")]
    Record(String, file::RecordError),
}

/// The context in which the directives of a server block are parsed.
struct Context<'a> {
    files: &'a Files,
    /// The addresses of the cluster DNS.
    own: &'a [IpAddr],
    key: &'a str,
    /// The DNS zones of the CoreDNS server block that is being parsed.
    zones: Vec<Name>,
    is_main: bool,
    used: Vec<&'a str>,
    problems: Vec<Problem>,
}

impl<'a> Context<'a> {
    fn report(&mut self, line: usize, error: ConfigError) {
        let key = self.key.to_owned();
        self.problems.push(Problem { key, line, error });
    }

    /// Reports a rejection, unless its server block serves no zone.
    fn reject(&mut self, line: usize, rejection: Rejection) {
        if !self.zones.is_empty() {
            self.report(line, rejection.into());
        }
    }

    fn unsupported(&mut self, option: &Directive) {
        let words: Vec<_> = option.words().collect();
        self.report(option.line, ConfigError::Option(words.join(" ")));
    }

    fn file(&mut self, path: &str) -> Result<&'a str, ConfigError> {
        let found = self.files.get_key_value(path.strip_prefix(MOUNT).unwrap_or(path));
        let (key, text) = found.ok_or_else(|| ConfigError::NoFile(path.to_owned()))?;
        self.used.push(key);
        Ok(text)
    }

    /// Parses `words` as DNS zones. If there are no words, returns the zones of the enclosing server block.
    fn zones_or_own(&self, words: &[&str]) -> Result<Vec<Name>, ConfigError> {
        match words {
            [] => Ok(self.zones.clone()),
            _ => zones(words),
        }
    }
}

fn name(text: &str) -> Result<Name, ConfigError> {
    let name = Name::from_str_relaxed(text).ok().filter(|_| !text.is_empty());
    let mut name = name.ok_or_else(|| ConfigError::Name(text.to_owned()))?;
    name.set_fqdn(true);
    Ok(name.to_lowercase())
}

/// Parses words as zone names. A CIDR stands for its reverse zones.
fn zones(words: &[&str]) -> Result<Vec<Name>, ConfigError> {
    let mut zones = Vec::new();
    for word in words {
        let Ok(cidr) = word.parse::<IpNet>() else {
            zones.push(name(word)?);
            continue;
        };
        let bits = if cidr.addr().is_ipv4() { 8 } else { 4 };
        let labels = cidr.prefix_len().div_ceil(bits);
        let parts = cidr.trunc().subnets(labels * bits).into_iter().flatten();
        zones.extend(parts.map(|part| Name::from(part.addr()).trim_to(usize::from(labels) + 2)));
    }
    Ok(zones)
}

/// Parses a word before a server block into zones.
fn served_zones(word: &str) -> Result<Vec<Name>, ConfigError> {
    let plain = word.strip_prefix("dns://").unwrap_or(word);
    let plain = plain.strip_suffix(":53").unwrap_or(plain);
    if plain.contains(':') && plain.parse::<IpNet>().is_err() {
        return Err(ConfigError::Listener(word.to_owned()));
    }
    zones(&[plain])
}

/// Parses the arguments of a `fallthrough` directive into zones.
fn fallthrough(words: &[&str]) -> Result<Vec<Name>, ConfigError> {
    zones(if words.is_empty() { &["."] } else { words })
}

fn within(zones: &[Name], name: &Name) -> bool {
    zones.iter().any(|zone| zone.zone_of(name))
}

/// A name as CoreDNS matches it: in lower case, with the final dot.
fn text(name: &Name) -> String {
    name.to_lowercase().to_ascii()
}

/// Returns whether a CoreDNS directive with these arguments only requests behavior that this server always has.
fn is_always_done(directive: &str, arguments: &[&str]) -> bool {
    match (directive, arguments) {
        (_, []) | ("errors", ["stdout"]) | ("loadbalance", ["round_robin"]) | ("reload", _) => true,
        ("cache", [seconds]) => seconds.parse() == Ok(super::cache::MAX_TTL_SECONDS),
        _ => false,
    }
}

/// The directives of one server block in the CoreDNS syntax. They are applied in the fixed order in which CoreDNS runs its plugins,
/// whatever their order in the text.
#[derive(Debug, Default)]
pub(super) struct Block {
    /// The zones whose names get SERVFAIL, because a directive that protects them cannot take effect.
    closed: Vec<Name>,
    rewrites: Vec<Rewrite>,
    templates: Vec<Template>,
    hosts: Vec<Hosts>,
    kubernetes: Vec<Kubernetes>,
    files: Vec<ZoneFile>,
    forwards: Vec<Forward>,
}

impl Block {
    fn read(&mut self, directives: &[Directive], context: &mut Context<'_>) {
        for directive in directives {
            if let Err(error) = self.add(directive, context) {
                context.report(directive.line, error);
            }
        }
    }

    fn add(&mut self, directive: &Directive, context: &mut Context<'_>) -> Result<(), ConfigError> {
        match directive.name.as_str() {
            "rewrite" => self.rewrites.push(Rewrite::read(directive, context)?),
            "template" => self.templates.push(Template::read(directive, context)?),
            "hosts" => self.hosts.push(Hosts::read(directive, context)?),
            "file" => self.files.extend(ZoneFile::read(directive, context)?),
            "forward" => self.forwards.push(Forward::read(directive, context)?),
            "kubernetes" => self.kubernetes.push(Kubernetes::read(directive, context)?),
            "cache" | "errors" | "loop" | "reload" | "loadbalance" | "prometheus" => {
                if !is_always_done(&directive.name, &directive.arguments()) {
                    context.unsupported(directive);
                }
                directive.block.iter().for_each(|o| context.unsupported(o));
            }
            "acl" => {
                let named = zones(&directive.arguments()).ok().filter(|named| !named.is_empty());
                self.closed.extend(named.unwrap_or_else(|| vec![Name::root()]));
                context.reject(directive.line, Rejection::Acl);
            }
            other => {
                if protection::is_asked_by(directive, context.files) {
                    self.closed.push(Name::root());
                    context.reject(directive.line, Rejection::Skipped);
                }
                return Err(ConfigError::Directive(other.to_owned()));
            }
        }
        Ok(())
    }

    /// Returns whether a name is closed as it was `asked` for or as it was `rewritten`. CoreDNS's versions differ in which an `acl` sees.
    fn is_closed(&self, asked: &Name, rewritten: &Name) -> bool {
        within(&self.closed, asked) || within(&self.closed, rewritten)
    }

    fn rewrite(&self, name: &Name) -> Name {
        let mut name = name.clone();
        for rule in &self.rewrites {
            if let Some(rewritten) = rule.apply(&name) {
                name = rewritten;
                if rule.is_last {
                    break;
                }
            }
        }
        name
    }

    fn answer(&self, name: &Name, kind: RecordType, domain: &Name, cluster: ClusterLookup<'_>) -> Option<Outcome> {
        let from_file = || {
            let files = self.files.iter().filter(|file| file.origin.zone_of(name));
            let closest = files.max_by_key(|file| file.origin.iter().len())?;
            closest.answer(name, kind)
        };
        let from_template = self.templates.iter().find_map(|t| t.answer(name, kind));
        from_template
            .or_else(|| self.hosts.iter().find_map(|hosts| hosts.answer(name, kind)))
            .or_else(|| self.kubernetes.iter().find_map(|one| one.answer(name, domain, cluster)))
            .or_else(from_file)
    }

    fn forward(&self, name: &Name) -> Option<&Forward> {
        self.forwards.iter().find(|forward| forward.takes(name))
    }
}

/// A function that looks a name up in the cluster's Services, and returns `None` if it is not a cluster name.
pub(super) type ClusterLookup<'a> = &'a dyn Fn(&Name) -> Option<Outcome>;

/// The parsed `coredns-custom` configuration, with all its server blocks.
#[derive(Debug)]
pub(super) struct Custom {
    main: Block,
    blocks: Vec<Block>,
    /// The configured DNS zones, each with the index of the server block that handles it.
    zones: BTreeMap<Name, usize>,
    /// The zones of skipped server blocks that protect names. No other block may answer in their place.
    skipped: Vec<Name>,
}

impl Default for Custom {
    fn default() -> Custom {
        let main = Block { kubernetes: vec![Kubernetes::default()], ..Block::default() };
        Custom { main, blocks: Vec::new(), zones: BTreeMap::new(), skipped: Vec::new() }
    }
}

impl Custom {
    /// Returns the configuration of a node that has never seen whether the ConfigMap exists. It serves only the cluster's own names.
    pub(super) fn unknown() -> Custom {
        let mut custom = Custom::default();
        custom.main.closed.push(Name::root());
        custom
    }

    /// Parses the ConfigMap's data into server blocks, and returns them with the problems found. `own` are the addresses of the cluster
    /// DNS.
    pub(super) fn read(files: &Files, own: &[IpAddr]) -> (Custom, Vec<Problem>) {
        let mut custom = Custom::default();
        let mut context =
            Context { files, own, key: "", zones: Vec::new(), is_main: false, used: Vec::new(), problems: Vec::new() };
        for (key, text) in files {
            context.key = key;
            context.is_main = key.ends_with(".override");
            if context.is_main {
                context.zones = vec![Name::root()];
                let directives = custom.parse(text, &mut context);
                custom.main.read(&directives, &mut context);
            } else if key.ends_with(".server") {
                for block in custom.parse(text, &mut context) {
                    custom.add(&block, &mut context);
                }
            } else {
                continue;
            }
            context.used.push(key);
        }
        for key in files.keys() {
            if !context.used.contains(&key.as_str()) {
                context.key = key;
                context.report(1, ConfigError::UnusedKey);
            }
        }
        (custom, context.problems)
    }

    fn parse(&mut self, text: &str, context: &mut Context<'_>) -> Vec<Directive> {
        syntax::parse(text).unwrap_or_else(|(line, error)| {
            context.report(line, ConfigError::Syntax(error));
            if protection::is_mentioned_in(text) {
                // Which zones the key has can only be guessed, from the words before its braces.
                let heads = text.lines().filter_map(|line| Some(line.split_once('{')?.0));
                let words = heads.flat_map(str::split_whitespace).filter(|_| !context.is_main);
                let guessed = words.filter_map(|word| served_zones(word.trim_end_matches(',')).ok());
                self.skipped.extend(guessed.flatten());
                self.close(Name::root(), line, context);
            }
            Vec::new()
        })
    }

    /// Closes a zone for which a skipped part of the ConfigMap asks for protection. The root stands for the names of the main block.
    fn close(&mut self, zone: Name, line: usize, context: &mut Context<'_>) {
        if zone.is_root() {
            self.main.closed.push(zone);
        } else {
            self.skipped.push(zone);
        }
        context.report(line, Rejection::Skipped.into());
    }

    fn add(&mut self, server: &Directive, context: &mut Context<'_>) {
        let is_misplaced_protection = protection::is_asked_by(server, context.files);
        if is_misplaced_protection {
            self.close(Name::root(), server.line, context);
        }
        if server.block.is_empty() || is_misplaced_protection {
            return context.report(server.line, ConfigError::NoBlock(server.name.clone()));
        }
        context.zones.clear();
        let words = server.words().map(|word| word.trim_end_matches(','));
        for word in words.filter(|word| !word.is_empty()) {
            let named = served_zones(word).map_err(|error| context.report(server.line, error));
            for zone in named.unwrap_or_default() {
                if zone.is_root() || self.zones.contains_key(&zone) {
                    let protects = server.block.iter().any(|one| protection::is_asked_by(one, context.files));
                    if protects && !context.zones.contains(&zone) {
                        self.close(zone.clone(), server.line, context);
                    }
                    context.report(server.line, ConfigError::DuplicateZone(zone));
                } else {
                    self.zones.insert(zone.clone(), self.blocks.len());
                    context.zones.push(zone);
                }
            }
        }
        let mut block = Block::default();
        block.read(&server.block, context);
        self.blocks.push(block);
    }

    /// Returns the zone and the custom server block that serve `name`, or `None` if the main server block serves it. A custom zone that is
    /// a parent of the cluster's `domain` does not serve the names within that domain.
    pub(super) fn block_of(&self, name: &Name, domain: &Name) -> Option<(&Name, &Block)> {
        if self.zones.is_empty() {
            return None;
        }
        let least = if domain.zone_of(name) { domain.iter().len() } else { 1 };
        let mut lengths = (least..=name.iter().len()).rev();
        let (zone, index) = lengths.find_map(|n| self.zones.get_key_value(&name.trim_to(n)))?;
        Some((zone, self.blocks.get(*index)?))
    }

    /// Looks up `name` under the custom DNS configuration. Returns the name that results from the `rewrite` rules, and the outcome of
    /// looking up that name.
    pub(super) fn find(
        &self,
        name: &Name,
        kind: RecordType,
        domain: &Name,
        cluster: ClusterLookup<'_>,
    ) -> (Name, Outcome) {
        let mut name = name.clone();
        if let Some((zone, block)) = self.block_of(&name, domain) {
            let rewritten = block.rewrite(&name);
            let is_skipped = self.skipped.iter().any(|skipped| zone.zone_of(skipped) && skipped.zone_of(&name));
            if is_skipped || block.is_closed(&name, &rewritten) {
                return (name, Outcome::empty(ResponseCode::ServFail));
            }
            name = rewritten;
            if let Some(outcome) = block.answer(&name, kind, domain, cluster) {
                return (name, outcome);
            }
            match block.forward(&name).map(Forward::outcome) {
                Some(Some(outcome)) => return (name, outcome),
                // It forwards to the cluster DNS itself.
                Some(None) => {}
                None => return (name, Outcome::empty(ResponseCode::ServFail)),
            }
        }
        let rewritten = self.main.rewrite(&name);
        let is_of_cluster = || self.main.kubernetes.iter().any(|one| one.answer(&name, domain, cluster).is_some());
        if self.main.is_closed(&name, &rewritten) && !is_of_cluster() {
            return (name, Outcome::empty(ResponseCode::ServFail));
        }
        let name = rewritten;
        let outcome = self.main.answer(&name, kind, domain, cluster);
        let outcome = outcome.or_else(|| self.main.forward(&name)?.outcome());
        (name, outcome.unwrap_or(Outcome::Forward(None)))
    }
}

#[cfg(test)]
mod tests;
