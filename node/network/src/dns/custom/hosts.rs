//! The Corefile directive `hosts`, which maps names to addresses in the format of `/etc/hosts`. The entries are in the directive's block,
//! or in another key of the ConfigMap.

use std::collections::BTreeMap;
use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::{ConfigError, Context, Directive, fallthrough, name, within};
use crate::dns::outcome::Outcome;

/// The default TTL of `hosts` records, in seconds: CoreDNS's default of an hour, capped by the `cache 30` of its usual configuration.
const DEFAULT_TTL: u32 = 30;

#[derive(Debug, Default)]
pub(super) struct Hosts {
    zones: Vec<Name>,
    fallthrough: Vec<Name>,
    ttl: u32,
    records: BTreeMap<Name, Vec<RData>>,
}

impl Hosts {
    pub(super) fn read(directive: &Directive, context: &mut Context<'_>) -> Result<Hosts, ConfigError> {
        let arguments = directive.arguments();
        let mut hosts = Hosts {
            zones: context.zones_or_own(arguments.get(1..).unwrap_or_default())?,
            ttl: DEFAULT_TTL,
            ..Hosts::default()
        };
        let (mut entries, mut reverse) = (Vec::new(), true);
        for option in &directive.block {
            match (option.name.as_str(), option.arguments().as_slice()) {
                ("fallthrough", zones) => hosts.fallthrough = fallthrough(zones)?,
                ("ttl", [seconds]) => {
                    let usage = |_| ConfigError::Usage("ttl SECONDS");
                    hosts.ttl = seconds.parse::<u16>().map_err(usage)?.into();
                }
                ("no_reverse", []) => reverse = false,
                ("reload", _) => {}
                _ => entries.push((option.line, option.words().collect::<Vec<_>>())),
            }
        }
        // It would hide all other names, those of Services too.
        if context.is_main && hosts.zones.iter().any(Name::is_root) {
            hosts.fallthrough = vec![Name::root()];
        }
        match arguments.first().map(|path| context.file(path)) {
            Some(Ok(text)) => entries.extend(text.lines().map(|line| {
                let entry = line.split('#').next().unwrap_or_default();
                (directive.line, entry.split_whitespace().collect())
            })),
            // Zones can only be given after a file, so configurations name one that does not exist.
            Some(Err(_)) if arguments.len() > 1 && !entries.is_empty() => {}
            Some(Err(error)) => context.report(directive.line, error),
            None => {}
        }
        for (line, words) in entries.iter().filter(|(_, words)| !words.is_empty()) {
            if hosts.add(words, reverse).is_none() {
                context.report(*line, ConfigError::HostsEntry(words.join(" ")));
            }
        }
        Ok(hosts)
    }

    fn add(&mut self, words: &[&str], reverse: bool) -> Option<()> {
        let (address, names) = words.split_first().filter(|(_, names)| !names.is_empty())?;
        let address: IpAddr = address.parse().ok()?;
        let names: Option<Vec<_>> = names.iter().map(|text| name(text).ok()).collect();
        let mut insert = |name, data| {
            let known: &mut Vec<RData> = self.records.entry(name).or_default();
            if !known.contains(&data) {
                known.push(data);
            }
        };
        for name in names?.into_iter().filter(|name| within(&self.zones, name)) {
            if reverse {
                insert(Name::from(address), RData::PTR(PTR(name.clone())));
            }
            insert(name, RData::from(address));
        }
        Some(())
    }

    pub(super) fn answer(&self, name: &Name, kind: RecordType) -> Option<Outcome> {
        let Some(known) = self.records.get(name) else {
            let ends_here = within(&self.zones, name) && !within(&self.fallthrough, name);
            // As CoreDNS: without a start of authority it does not say that the name does not exist.
            let failure = || Outcome::empty(ResponseCode::ServFail);
            return (ends_here && kind != RecordType::PTR).then(failure);
        };
        let wanted = known.iter().filter(|data| data.record_type() == kind);
        let record = |data: &RData| Record::from_rdata(name.clone(), self.ttl, data.clone());
        Some(Outcome::records(wanted.map(record).collect()))
    }
}
