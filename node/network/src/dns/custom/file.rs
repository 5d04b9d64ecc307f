//! The `file` directive of the custom DNS configuration. It serves a zone file in the format of RFC 1035, which is read from another key of
//! the same ConfigMap.

use std::collections::{BTreeMap, BTreeSet};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::txt::{ParseError, Parser};

use super::{ConfigError, Context, Directive, fallthrough, within};
use crate::dns::outcome::{Answer, Outcome};

/// The TTL in seconds of records that specify none, in a zone file without `$TTL`.
const DEFAULT_TTL: u32 = 3600;

/// An error from parsing the records of a zone file.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error("$INCLUDE is not supported")]
    Include,
    #[error("it has no SOA record for {0}")]
    NoSoa(Name),
    #[error("{0}")]
    Parse(#[from] Box<ParseError>),
}

/// Parses the text of a zone file into DNS records.
pub(super) fn records(text: &str, origin: &Name) -> Result<Vec<Record>, RecordError> {
    // The parser would read a file of the node.
    if text.to_ascii_uppercase().contains("$INCLUDE") {
        return Err(RecordError::Include);
    }
    let text = format!("$TTL {DEFAULT_TTL}\n{text}\n");
    let parsed = Parser::new(text, None, Some(origin.clone())).parse();
    let (_, sets) = parsed.map_err(Box::new)?;
    let records = sets.values().flat_map(|set| set.records_without_rrsigs());
    Ok(records.cloned().collect())
}

#[derive(Debug)]
pub(super) struct ZoneFile {
    pub(super) origin: Name,
    soa: Record,
    records: BTreeMap<Name, Vec<Record>>,
    /// The DNS names that exist in a zone file: those with records, and all names between them and the zone's origin.
    names: BTreeSet<Name>,
    fallthrough: Vec<Name>,
}

impl ZoneFile {
    /// Parses a `file` directive into one `ZoneFile` for each of its zones.
    pub(super) fn read(directive: &Directive, context: &mut Context<'_>) -> Result<Vec<ZoneFile>, ConfigError> {
        let arguments = directive.arguments();
        let [path, zones @ ..] = arguments.as_slice() else {
            return Err(ConfigError::Usage("file FILE [ZONE…]"));
        };
        let (text, mut falls) = (context.file(path)?, Vec::new());
        for option in &directive.block {
            match option.name.as_str() {
                "fallthrough" => falls = fallthrough(&option.arguments())?,
                "reload" => {}
                _ => context.unsupported(option),
            }
        }
        let zones = context.zones_or_own(zones)?.into_iter();
        let files = zones.map(|origin| ZoneFile::new(text, origin, falls.clone()));
        let files: Result<_, _> = files.collect();
        files.map_err(|error| ConfigError::ZoneFile((*path).to_owned(), error))
    }

    fn new(text: &str, origin: Name, fallthrough: Vec<Name>) -> Result<ZoneFile, RecordError> {
        let all = records(text, &origin)?;
        let is_soa = |r: &&Record| r.record_type() == RecordType::SOA && r.name == origin;
        let soa = all.iter().find(is_soa).cloned();
        let mut zone = ZoneFile {
            soa: soa.ok_or_else(|| RecordError::NoSoa(origin.clone()))?,
            origin,
            records: BTreeMap::new(),
            names: BTreeSet::new(),
            fallthrough,
        };
        if let RData::SOA(soa) = &zone.soa.data {
            zone.soa.ttl = zone.soa.ttl.min(soa.minimum);
        }
        for record in all {
            let lengths = zone.origin.iter().len()..=record.name.iter().len();
            zone.names.extend(lengths.map(|n| record.name.trim_to(n)));
            let same_name = zone.records.entry(record.name.clone()).or_default();
            same_name.push(record);
        }
        Ok(zone)
    }

    fn of_type(&self, name: &Name, kind: RecordType) -> Vec<Record> {
        let records = self.records.get(name).into_iter().flatten();
        let wanted = records.filter(|r| kind == RecordType::ANY || r.record_type() == kind);
        wanted.cloned().collect()
    }

    /// Returns the owner name whose records answer for `name`: the name itself, or the wildcard that matches it (RFC 4592).
    fn owner(&self, name: &Name) -> Option<Name> {
        if self.names.contains(name) {
            return Some(name.clone());
        }
        let mut parents = (0..name.iter().len()).rev().map(|n| name.trim_to(n));
        let closest = parents.find(|parent| self.names.contains(parent))?;
        let wildcard = closest.prepend_label("*").ok()?;
        self.names.contains(&wildcard).then_some(wildcard)
    }

    pub(super) fn answer(&self, name: &Name, kind: RecordType) -> Option<Outcome> {
        let below = self.origin.iter().len() + 1..=name.iter().len();
        let mut servers = below.map(|n| self.of_type(&name.trim_to(n), RecordType::NS));
        if let Some(authorities) = servers.find(|servers| !servers.is_empty()) {
            let referral = Answer { authorities, ..Answer::default() };
            return Some(Outcome::Answer(referral));
        }
        let negative = |code| Outcome::negative(code, Some(self.soa.clone()));
        let Some(owner) = self.owner(name) else {
            return (!within(&self.fallthrough, name)).then(|| negative(ResponseCode::NXDomain));
        };
        if let Some(record) = self.of_type(&owner, RecordType::CNAME).pop()
            && let RData::CNAME(target) = record.data
        {
            let (target, ttl) = (target.0, record.ttl);
            return Some(Outcome::Alias { target, ttl });
        }
        let mut answers = self.of_type(&owner, kind);
        answers.iter_mut().for_each(|r| r.name = name.clone());
        Some(if answers.is_empty() { negative(ResponseCode::NoError) } else { Outcome::records(answers) })
    }
}
