//! Detects masters that differ in their settings for authentication, authorization, admission or audit, and so treat the same request
//! differently.

use std::collections::{BTreeMap, BTreeSet};

use health::Problem;

/// Returns a problem for each setting that differs between masters. Each master is given by its name and the digests of its settings, keyed
/// by flag.
pub(super) fn differences(masters: &[(&str, &BTreeMap<String, String>)]) -> Vec<Problem> {
    let flags: BTreeSet<&String> = masters.iter().flat_map(|(_, digests)| digests.keys()).collect();
    let difference = |flag: &String| {
        let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, digests) in masters {
            groups.entry(digests.get(flag).map_or("the default", String::as_str)).or_default().push(name);
        }
        let groups: Vec<_> = groups.iter().map(|(digest, names)| format!("{digest} on {}", names.join(", "))).collect();
        let fix = "give all masters the same flags and files, and restart those whose flags change";
        (groups.len() > 1)
            .then(|| Problem::new("settings", format!("they differ in {flag} ({})", groups.join("; ")), fix))
    };
    flags.into_iter().filter_map(difference).collect()
}
