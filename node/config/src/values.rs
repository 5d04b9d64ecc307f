//! Parses the values of settings from the text of flags, and formats them again. It does no I/O, except when it parses file paths.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use component_helpers::{Quantity, QuantityFormat, format_duration, parse_duration};
use node_core::config::{CpuManagerPolicyOptions, NodeTaint, PriorityGracePeriod, Reserved};
use node_core::sysctls::DefaultSysctls;
use node_core::thresholds::Signal;

use super::LabelRules;
use super::syntax::{items, pairs, pairs_with_commas};

/// The maximum number of CPUs that Linux supports.
const MAX_CPUS: u32 = 8192;
const RESOURCES: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pid"];
const FULL_CORES: &str = "full-pcpus-only";
const STRICT: &str = "strict-cpu-reservation";
const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

pub(super) fn parsed<T: FromStr<Err: Display>>(text: &str) -> Result<T> {
    text.parse().map_err(|error| anyhow!("{error}"))
}

pub(super) fn plain(value: &impl Display) -> String {
    value.to_string()
}

pub(super) fn some_text(text: &str) -> Result<Option<String>> {
    Ok((!text.is_empty()).then(|| text.to_owned()))
}

pub(super) fn optional<T: Display>(value: &Option<T>) -> String {
    value.as_ref().map(plain).unwrap_or_default()
}

pub(super) fn joined<T: Display>(all: impl IntoIterator<Item = T>) -> String {
    let all: Vec<String> = all.into_iter().map(|one| one.to_string()).collect();
    all.join(",")
}

pub(super) fn factor(text: &str) -> Result<Option<f64>> {
    let factor = text.parse().ok().filter(|f: &f64| *f > 0.0 && *f <= 1.0);
    ensure!(factor.is_some() || text.is_empty(), "expected a number above 0 and at most 1, such as 0.9");
    Ok(factor)
}

pub(super) fn number<T>(text: &str, range: RangeInclusive<T>) -> Result<T>
where
    T: FromStr + PartialOrd + Display,
{
    let number = text.parse().ok().filter(|number| range.contains(number));
    let (least, most) = (range.start(), range.end());
    number.with_context(|| format!("{text:?} is no whole number from {least} to {most}"))
}

/// Parses a limit. A negative number means no limit, and gives `None`.
pub(super) fn limit(text: &str) -> Result<Option<u64>> {
    Ok(u64::try_from(number(text, i64::MIN..=i64::MAX)?).ok())
}

pub(super) fn limit_text(limit: Option<u64>) -> String {
    limit.map_or_else(|| "-1".into(), |limit| limit.to_string())
}

/// Parses a boolean in the syntax of Go or YAML.
pub fn switch(text: &str) -> Result<bool> {
    match text.to_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
        _ => bail!("{text:?} is neither true nor false"),
    }
}

/// Parses one of the named values, ignoring case.
pub(super) fn choice<T: Copy>(text: &str, all: &[(&str, T)]) -> Result<T> {
    let found = all.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    let names = all.iter().map(|(name, _)| format!("{name:?}"));
    let found = found.with_context(|| format!("{text:?} is none of {}", joined(names)))?;
    Ok(found.1)
}

pub(super) fn choice_text<T: PartialEq>(value: &T, all: &[(&str, T)]) -> String {
    let found = all.iter().find(|(_, one)| one == value);
    found.map_or("", |(name, _)| name).to_owned()
}

pub(super) fn duration(text: &str) -> Result<Duration> {
    let duration = parse_duration(text).ok().and_then(|d| d.try_into().ok());
    duration.with_context(|| format!("{text:?} is no duration like 30s, 5m or 12h"))
}

pub(super) fn duration_text(duration: &Duration) -> String {
    format_duration((*duration).try_into().unwrap_or_default())
}

pub(super) fn interval(text: &str, least_seconds: u64) -> Result<Duration> {
    let interval = duration(text)?;
    ensure!(interval.as_secs() >= least_seconds, "must be at least {least_seconds}s");
    Ok(interval)
}

pub fn size(text: &str) -> Result<u64> {
    let bytes = Quantity::parse(text).ok().map(Quantity::value);
    // "10m" is a hundredth of a byte.
    let bytes = bytes.filter(|bytes| *bytes >= 1024);
    let bytes = bytes.with_context(|| format!("{text:?} is no size of at least 1Ki, like 10Mi"))?;
    Ok(bytes.unsigned_abs())
}

pub(super) fn size_text(bytes: &u64) -> String {
    let bytes = i64::try_from(*bytes).unwrap_or(i64::MAX);
    Quantity::from_integer(bytes, QuantityFormat::BinarySi).to_string()
}

/// Parses a kubelet setting that is a path, and makes it absolute because it is passed to other processes. Returns `None` if `text` is
/// empty.
pub(super) fn path(text: &str) -> Result<Option<PathBuf>> {
    let path = (!text.is_empty()).then(|| std::path::absolute(text));
    Ok(path.transpose()?)
}

pub(super) fn readable_file(text: &str) -> Result<Option<PathBuf>> {
    std::fs::read(text).map_err(|error| anyhow!("cannot read {text:?}: {error}"))?;
    path(text)
}

pub(super) fn path_text(path: &Option<PathBuf>) -> String {
    optional(&path.as_ref().map(|path| path.display()))
}

fn complete_pairs(text: &str) -> impl Iterator<Item = Result<(&str, &str)>> {
    pairs(text, '=').map(|(key, value)| {
        let value = value.with_context(|| format!("{key:?} has no value: expected NAME=VALUE"))?;
        Ok((key, value))
    })
}

pub(super) fn pairs_text<K: Display, V: Display>(all: impl IntoIterator<Item = (K, V)>) -> String {
    joined(all.into_iter().map(|(key, value)| format!("{key}={value}")))
}

pub(super) fn reserved(text: &str) -> Result<Reserved> {
    let mut all = BTreeMap::new();
    for pair in complete_pairs(text) {
        let (resource, amount) = pair?;
        let page_size = resource.strip_prefix("hugepages-").map(size).transpose()?;
        ensure!(
            RESOURCES.contains(&resource) || page_size.is_some(),
            "cannot reserve {resource:?}, only {}, hugepages-SIZE",
            RESOURCES.join(", ")
        );
        let quantity = Quantity::parse(amount).ok().filter(|q| q.sign() >= 0);
        let quantity = quantity.with_context(|| format!("{resource}: {amount:?} is no quantity like 500m or 1Gi"))?;
        ensure!(
            resource == "cpu" || !amount.ends_with('m'),
            "{resource}: \"m\" means thousandths; megabytes are \"Mi\""
        );
        ensure!(
            page_size.is_none_or(|size| quantity.value().unsigned_abs().is_multiple_of(size)),
            "{resource}: {amount} is no whole number of pages"
        );
        let name = page_size.map_or(resource.to_owned(), |size| format!("hugepages-{}", size_text(&size)));
        all.insert(name, quantity);
    }
    Ok(Reserved(all))
}

pub(super) fn sysctls(text: &str) -> Result<DefaultSysctls> {
    let all = pairs_with_commas(text);
    if let Some((name, _)) = all.iter().find(|(_, value)| value.is_empty()) {
        bail!("{name:?} has no value: expected NAME=VALUE");
    }
    Ok(DefaultSysctls::new(all)?)
}

pub(super) fn enforced(text: &str) -> Result<Vec<String>> {
    match items(text).collect::<Vec<_>>()[..] {
        [] | ["none"] => Ok(Vec::new()),
        ["pods"] => Ok(vec!["pods".into()]),
        _ => bail!("only `pods` or `none` is supported; limit the system's services in their systemd units"),
    }
}

pub(super) fn grace_periods(text: &str) -> Result<BTreeMap<String, Duration>> {
    let all = complete_pairs(text).map(|pair| {
        let (signal, period) = pair?;
        parsed::<Signal>(signal)?;
        Ok((signal.to_owned(), duration(period)?))
    });
    all.collect()
}

pub(super) fn priorities(text: &str) -> Result<Vec<PriorityGracePeriod>> {
    let all = complete_pairs(text).map(|pair| {
        let (priority, seconds) = pair?;
        Ok(PriorityGracePeriod {
            priority: number(priority, i32::MIN..=i32::MAX)?,
            period: Duration::from_secs(number(seconds, 0..=u32::MAX)?.into()),
        })
    });
    all.collect()
}

/// Parses a CPU list in Linux's format, such as `0-3,8`.
pub(super) fn cpus(text: &str) -> Result<Vec<u32>> {
    let mut all = BTreeSet::new();
    for item in items(text) {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let first = number(first.trim(), 0..=MAX_CPUS)?;
        all.extend(first..=number(last.trim(), first..=MAX_CPUS)?);
    }
    Ok(all.into_iter().collect())
}

pub(super) fn policy_options(text: &str) -> Result<CpuManagerPolicyOptions> {
    let mut options = CpuManagerPolicyOptions::default();
    for pair in complete_pairs(text) {
        let (name, value) = pair?;
        match (name, switch(value)?) {
            (FULL_CORES, on) => options.full_pcpus_only = on,
            (STRICT, on) => options.strict_cpu_reservation = on,
            _ => bail!("the option {name:?} is not supported, only {FULL_CORES} and {STRICT}"),
        }
    }
    Ok(options)
}

pub(super) fn policy_options_text(options: &CpuManagerPolicyOptions) -> String {
    let all = [(FULL_CORES, options.full_pcpus_only), (STRICT, options.strict_cpu_reservation)];
    pairs_text(all.into_iter().filter(|(_, on)| *on))
}

fn check_label(key: &str, value: &str, rules: &LabelRules) -> Result<()> {
    let errors = (rules.key_errors)(key);
    ensure!(errors.is_empty(), "key {key:?}: {}", errors.join("; "));
    let errors = (rules.value_errors)(value);
    ensure!(errors.is_empty(), "value {value:?}: {}", errors.join("; "));
    Ok(())
}

pub(super) fn add_labels(labels: &mut BTreeMap<String, String>, text: &str, rules: &LabelRules) -> Result<()> {
    for (key, value) in pairs(text, '=') {
        let value = value.unwrap_or_default();
        check_label(key, value, rules)?;
        ensure!(
            !(rules.is_forbidden)(key),
            "a node may not give itself the label {key}; an administrator can: kubectl label node NAME {key}={value}"
        );
        labels.insert(key.to_owned(), value.to_owned());
    }
    Ok(())
}

/// Parses taints and adds them to `taints`. A later taint replaces one with the same key and effect.
pub(super) fn add_taints(taints: &mut Vec<NodeTaint>, text: &str, rules: &LabelRules) -> Result<()> {
    for item in items(text) {
        let parts = item.rsplit_once(':');
        let parts = parts.filter(|(_, effect)| EFFECTS.contains(effect));
        let (pair, effect) = parts.with_context(|| {
            let effects = EFFECTS.join(", ");
            format!("{item:?} is not KEY[=VALUE]:EFFECT, with one of {effects}")
        })?;
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        check_label(key, value, rules)?;
        taints.retain(|taint| taint.key != key || taint.effect != effect);
        taints.push(NodeTaint { key: key.to_owned(), value: value.to_owned(), effect: effect.to_owned() });
    }
    Ok(())
}
