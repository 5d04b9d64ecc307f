//! The CEL functions for semantic versions. Their errors are the same as those of the Go library with which upstream parses versions.

use std::cmp::Ordering;
use std::fmt;

use api_machinery::go_quote;

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Library, Value};

pub(super) const ROWS: &[Row] = &[
    ("semver", CostRule::ReadFirst, semver, &["(string): semver", "(string, bool): semver"]),
    ("isSemver", CostRule::ReadFirst, is_semver, &["(string): bool", "(string, bool): bool"]),
    ("major", CostRule::ONE, |_, version| number(version, 0), NUMBER),
    ("minor", CostRule::ONE, |_, version| number(version, 1), NUMBER),
    ("patch", CostRule::ONE, |_, version| number(version, 2), NUMBER),
];

const NUMBER: &[&str] = &["semver.(): int"];

/// A semantic version. Build metadata is ignored in comparisons.
#[derive(Clone, Debug)]
pub struct Semver {
    numbers: [u64; 3],
    prerelease: Vec<String>,
    build: Vec<String>,
}

impl Semver {
    pub(crate) fn parse(text: &str) -> Result<Semver, String> {
        if text.is_empty() {
            return Err("Version string empty".to_owned());
        }
        let parts: Vec<&str> = text.splitn(3, '.').collect();
        let [major, minor, rest] = parts[..] else {
            return Err("No Major.Minor.Patch elements found".to_owned());
        };
        let (rest, build) = match rest.split_once('+') {
            Some((rest, build)) => (rest, build.split('.').collect()),
            None => (rest, Vec::new()),
        };
        let (patch, prerelease) = match rest.split_once('-') {
            Some((patch, prerelease)) => (patch, prerelease.split('.').collect()),
            None => (rest, Vec::new()),
        };
        let numbers = [read_number(major, "major")?, read_number(minor, "minor")?, read_number(patch, "patch")?];
        for part in &prerelease {
            check_part(part, "Prerelease is empty", "prerelease")?;
            if part.len() > 1 && part.starts_with('0') && part.bytes().all(|b| b.is_ascii_digit()) {
                return Err(format!("Numeric PreRelease version must not contain leading zeroes {}", go_quote(part)));
            }
        }
        for part in &build {
            check_part(part, "Build meta data is empty", "build meta data")?;
        }
        let owned = |parts: Vec<&str>| parts.into_iter().map(str::to_owned).collect();
        Ok(Semver { numbers, prerelease: owned(prerelease), build: owned(build) })
    }

    /// Parses a version leniently, also accepting `v1.2` and `01.2.3`.
    fn parse_leniently(text: &str) -> Result<Semver, String> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let mut parts: Vec<String> = Vec::new();
        for part in text.splitn(3, '.') {
            let trimmed = part.trim_start_matches('0');
            parts.push(if trimmed.starts_with(|c: char| c.is_ascii_digit()) {
                trimmed.to_owned()
            } else if part.len() > 1 {
                format!("0{trimmed}")
            } else {
                part.to_owned()
            });
        }
        if parts.len() < 3 {
            if parts.last().is_some_and(|last| last.contains(['+', '-'])) {
                return Err("short version cannot contain PreRelease/Build meta data".to_owned());
            }
            parts.resize(3, "0".to_owned());
        }
        Semver::parse(&parts.join("."))
    }

    pub(crate) fn cmp(&self, other: &Semver) -> Ordering {
        let released = self.prerelease.is_empty().cmp(&other.prerelease.is_empty());
        let pairs = self.prerelease.iter().zip(&other.prerelease);
        let mut different = pairs.map(|(a, b)| compare_parts(a, b)).filter(|order| order.is_ne());
        let length = self.prerelease.len().cmp(&other.prerelease.len());
        let numbers = self.numbers.cmp(&other.numbers);
        numbers.then(released).then_with(|| different.next().unwrap_or(length))
    }
}

/// Compares two pre-release identifiers. Numeric identifiers sort before alphanumeric ones.
fn compare_parts(a: &str, b: &str) -> Ordering {
    match (a.parse::<u64>(), b.parse::<u64>()) {
        (Ok(a), Ok(b)) => a.cmp(&b),
        (Ok(_), Err(_)) => Ordering::Less,
        (Err(_), Ok(_)) => Ordering::Greater,
        (Err(_), Err(_)) => a.cmp(b),
    }
}

fn check_part(part: &str, empty: &str, name: &str) -> Result<(), String> {
    if part.is_empty() {
        return Err(empty.to_owned());
    }
    if part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        Ok(())
    } else {
        Err(format!("Invalid character(s) found in {name} {}", go_quote(part)))
    }
}

fn read_number(text: &str, name: &str) -> Result<u64, String> {
    if text.bytes().any(|byte| !byte.is_ascii_digit()) {
        return Err(format!("Invalid character(s) found in {name} number {}", go_quote(text)));
    }
    if text.len() > 1 && text.starts_with('0') {
        let name = format!("{}{}", name[..1].to_uppercase(), &name[1..]);
        return Err(format!("{name} number must not contain leading zeroes {}", go_quote(text)));
    }
    text.parse().map_err(|_| {
        let why = if text.is_empty() { "invalid syntax" } else { "value out of range" };
        format!("strconv.ParseUint: parsing {}: {why}", go_quote(text))
    })
}

impl fmt::Display for Semver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.numbers;
        write!(f, "{major}.{minor}.{patch}")?;
        if !self.prerelease.is_empty() {
            write!(f, "-{}", self.prerelease.join("."))?;
        }
        if !self.build.is_empty() {
            write!(f, "+{}", self.build.join("."))?;
        }
        Ok(())
    }
}

type EvalResult<'v> = Result<Value<'v>, Error>;

fn read(arguments: &[Value<'_>]) -> Result<Result<Semver, String>, Error> {
    match arguments {
        [Value::String(text)] | [Value::String(text), Value::Bool(false)] => Ok(Semver::parse(text)),
        [Value::String(text), Value::Bool(true)] => Ok(Semver::parse_leniently(text)),
        _ => Err(Error::no_such_overload()),
    }
}

fn semver<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let version = read(arguments)??;
    Ok(Value::Library(Library::Semver(version.into())))
}

fn is_semver<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    Ok(Value::Bool(read(arguments)?.is_ok()))
}

fn number<'v>(arguments: &[Value<'v>], position: usize) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Semver(version))] => Ok(Value::Int(version.numbers[position] as i64)),
        _ => Err(Error::no_such_overload()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_by_semver_precedence() {
        let ordered = [
            "0.9.9",
            "1.0.0-1",
            "1.0.0-2",
            "1.0.0-10",
            "1.0.0-alpha",
            "1.0.0-alpha.1",
            "1.0.0-beta",
            "1.0.0",
            "1.2.0",
            "1.10.0",
        ];
        let read = |text| Semver::parse(text).expect("is a version");
        for (position, one) in ordered.iter().enumerate() {
            for (other_position, other) in ordered.iter().enumerate() {
                assert_eq!(read(one).cmp(&read(other)), position.cmp(&other_position), "{one} {other}");
            }
        }
    }
}
