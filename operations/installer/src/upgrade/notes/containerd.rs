//! The note on the host's drop-in files, which a current containerd loads under Xebec 0.7, because that version sets no `imports`.

use masters::version::Version;

use super::Finding;
use crate::upgrade::remote::Remote;

/// The first release of containerd that loads the host's drop-in files unless its configuration says otherwise.
const FIRST_THAT_IMPORTS: Version = Version::new(2, 3, 9);
const NOTE: &str = "Under Xebec 0.7, containerd loads these files over the agent's settings, and the node can turn NotReady, \
                    so move them away (docs/upgrade-notes.md)";

/// Returns the machine's drop-in files that containerd would load. They stop nothing, because a rollback may be urgent.
pub(super) async fn imported_after_rollback(remote: Remote<'_>) -> Vec<Finding> {
    let lines = remote.lines(&["containerd"]).await.unwrap_or_default();
    let finding =
        |file| Finding { stops: false, note: NOTE.to_owned(), subject: format!("{}: {file}", remote.machine.name) };
    imported(&lines).map(finding).collect()
}

/// Takes the output of the step `containerd`: what each installed containerd prints for `--version`, and the files' paths.
fn imported(lines: &[String]) -> impl Iterator<Item = &String> {
    let imports = lines.iter().filter_map(|line| version(line)).any(|version| version >= FIRST_THAT_IMPORTS);
    lines.iter().filter(move |line| imports && line.starts_with('/'))
}

fn version(line: &str) -> Option<Version> {
    let word = line.strip_prefix("containerd ")?.split_whitespace().nth(1)?.trim_start_matches('v');
    let mut numbers = word.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().ok());
    Some(Version::new(numbers.next()??, numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_ins_of_the_host_are_named_only_beside_a_containerd_that_loads_them() {
        let file = "/etc/containerd/conf.d/99-nvidia.toml";
        for (versions, is_named) in [
            (&["v2.3.9", "1.6.20~ds1"][..], true),
            (&["1.7.24~ds1", "2.4.4+ds1"], true),
            (&["v2.3.8", "2.1.9+ds1"], false),
            (&["devel"], false),
            (&[], false),
        ] {
            let printed = versions.iter().map(|version| format!("containerd containerd.io {version} 0123"));
            let lines: Vec<String> = printed.chain([file.to_owned()]).collect();
            assert_eq!(Vec::from_iter(imported(&lines)), Vec::from_iter(is_named.then_some(file)), "{versions:?}");
        }
    }
}
