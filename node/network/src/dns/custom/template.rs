//! The CoreDNS directive `template`, which builds records from the queried name. Of Go's template syntax it supports only plain fields.

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use regex::{Captures, Regex};

use super::file::{RecordError, records};
use super::{ConfigError, Context, Directive, fallthrough, text, within};
use crate::dns::outcome::{Answer, Outcome};

const USAGE: &str = "template IN|ANY TYPE [ZONE…]";

#[derive(Debug)]
enum Part {
    Text(String),
    Name,
    Zone,
    Type,
    Group(String),
    Match(usize),
}

/// The values from a DNS query, such as its name and type, that are substituted into the records of the Corefile directive `template`.
struct Fields<'a> {
    name: &'a str,
    zone: &'a Name,
    kind: RecordType,
    groups: Option<Captures<'a>>,
}

fn parts(record: &str) -> Result<Vec<Part>, ConfigError> {
    let (mut parts, mut rest) = (Vec::new(), record);
    while let Some((before, after)) = rest.split_once("{{") {
        let unknown = |text: &str| ConfigError::Expression(text.trim().to_owned());
        let (expression, after) = after.split_once("}}").ok_or_else(|| unknown(after))?;
        let words: Vec<_> = expression.split_whitespace().collect();
        let part = match words.as_slice() {
            [".Name"] => Some(Part::Name),
            [".Zone"] => Some(Part::Zone),
            [".Type"] => Some(Part::Type),
            [".Class"] => Some(Part::Text("IN".into())),
            ["index", ".Match", number] => number.parse().ok().map(Part::Match),
            [field] => field.strip_prefix(".Group.").map(|g| Part::Group(g.into())),
            _ => None,
        };
        parts.extend([Part::Text(before.into()), part.ok_or_else(|| unknown(expression))?]);
        rest = after;
    }
    parts.push(Part::Text(rest.into()));
    // A record that does not depend on a match can be tried now.
    if parts.iter().all(|p| matches!(p, Part::Text(_) | Part::Name)) {
        let example = Fields { name: "example.org.", zone: &Name::root(), kind: RecordType::A, groups: None };
        let tried = example.fill(&parts);
        tried.map_err(|error| ConfigError::Record(record.to_owned(), error))?;
    }
    Ok(parts)
}

impl Fields<'_> {
    fn fill(&self, parts: &[Part]) -> Result<Vec<Record>, RecordError> {
        let groups = self.groups.as_ref();
        let group = |found: Option<regex::Match<'_>>| found.map_or("", |g| g.as_str()).to_owned();
        let filled = parts.iter().map(|part| match part {
            Part::Text(text) => text.clone(),
            Part::Name => self.name.to_owned(),
            Part::Zone => text(self.zone),
            Part::Type => self.kind.to_string(),
            Part::Group(name) => group(groups.and_then(|groups| groups.name(name))),
            Part::Match(number) => group(groups.and_then(|groups| groups.get(*number))),
        });
        records(filled.collect::<String>().trim(), &Name::root())
    }

    fn fill_all(&self, section: &[Vec<Part>]) -> Option<Vec<Record>> {
        let filled = section.iter().map(|parts| self.fill(parts).ok());
        Some(filled.collect::<Option<Vec<_>>>()?.concat())
    }
}

#[derive(Debug)]
pub(super) struct Template {
    kind: RecordType,
    zones: Vec<Name>,
    patterns: Vec<Regex>,
    code: ResponseCode,
    /// The record templates for the answer, authority and additional sections of the response.
    sections: [Vec<Vec<Part>>; 3],
    fallthrough: Vec<Name>,
}

impl Template {
    pub(super) fn read(directive: &Directive, context: &mut Context<'_>) -> Result<Template, ConfigError> {
        let arguments = directive.arguments();
        let ["IN" | "ANY", kind, zones @ ..] = arguments.as_slice() else {
            return Err(ConfigError::Usage(USAGE));
        };
        let kind = kind.to_ascii_uppercase().parse();
        let mut template = Template {
            kind: kind.map_err(|_| ConfigError::Usage(USAGE))?,
            zones: context.zones_or_own(zones)?,
            patterns: Vec::new(),
            code: ResponseCode::NoError,
            sections: Default::default(),
            fallthrough: Vec::new(),
        };
        let sections = ["answer", "authority", "additional"];
        for option in &directive.block {
            let section = sections.iter().position(|name| *name == option.name);
            match (option.name.as_str(), option.arguments().as_slice(), section) {
                (_, records, Some(section)) => {
                    for record in records {
                        template.sections[section].push(parts(record)?);
                    }
                }
                ("match", patterns, _) => {
                    for pattern in patterns {
                        template.patterns.push(Regex::new(pattern)?);
                    }
                }
                ("rcode", ["NOERROR"], _) => template.code = ResponseCode::NoError,
                ("rcode", ["NXDOMAIN"], _) => template.code = ResponseCode::NXDomain,
                ("rcode", ["SERVFAIL"], _) => template.code = ResponseCode::ServFail,
                ("rcode", ["REFUSED"], _) => template.code = ResponseCode::Refused,
                ("rcode", ..) => {
                    return Err(ConfigError::Usage("rcode NOERROR|NXDOMAIN|SERVFAIL|REFUSED"));
                }
                ("fallthrough", zones, _) => template.fallthrough = fallthrough(zones)?,
                ("upstream", [], _) => {}
                _ => context.unsupported(option),
            }
        }
        Ok(template)
    }

    pub(super) fn answer(&self, name: &Name, kind: RecordType) -> Option<Outcome> {
        let zone = self.zones.iter().find(|zone| zone.zone_of(name))?;
        if ![kind, RecordType::ANY].contains(&self.kind) && kind != RecordType::ANY {
            return None;
        }
        let asked = text(name);
        let groups = self.patterns.iter().find_map(|p| p.captures(&asked));
        let failure = || Outcome::empty(ResponseCode::ServFail);
        if groups.is_none() && !self.patterns.is_empty() {
            return (!within(&self.fallthrough, name)).then(failure);
        }
        let fields = Fields { name: &asked, zone, kind, groups };
        let filled = self.sections.each_ref().map(|s| fields.fill_all(s));
        let [Some(answers), Some(authorities), Some(additionals)] = filled else {
            return Some(failure());
        };
        if let [only] = answers.as_slice()
            && let RData::CNAME(target) = &only.data
        {
            let (target, ttl) = (target.0.clone(), only.ttl);
            return Some(Outcome::Alias { target, ttl });
        }
        Some(Outcome::Answer(Answer { code: self.code, answers, authorities, additionals }))
    }
}
