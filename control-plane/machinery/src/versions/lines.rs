//! Reads the generated text tables, such as the schema table, each of which describes several versions of Kubernetes.
//!
//! A line that begins with `>=37 ` applies from that minor version on, one that begins with `<=36 ` up to that version, and one with both
//! to the versions between them. Every other line applies to all versions.

use features::KubernetesVersion;

/// Returns each line of the generated text `table`, together with whether the line applies to the Kubernetes version `version`. A line may
/// begin with version bounds such as `>=37` or `<=36`, which are removed from the result.
pub(crate) fn all_lines(table: &str, version: KubernetesVersion) -> impl Iterator<Item = (&str, bool)> {
    table.lines().map(move |line| {
        let (since, line) = bound(line, ">=").unwrap_or((0, line));
        let (until, line) = bound(line, "<=").unwrap_or((u32::MAX, line));
        (line, (since..=until).contains(&version.minor()))
    })
}

/// Returns the lines of the generated text `table` that apply to the Kubernetes version `version`. A line may begin with version bounds
/// such as `>=37` or `<=36`, which are removed from the result.
pub(crate) fn lines_of(table: &str, version: KubernetesVersion) -> impl Iterator<Item = &str> {
    all_lines(table, version).filter_map(|(line, holds)| holds.then_some(line))
}

fn bound<'t>(line: &'t str, operator: &str) -> Option<(u32, &'t str)> {
    let (minor, rest) = line.strip_prefix(operator)?.split_once(' ')?;
    Some((minor.parse().ok()?, rest))
}
