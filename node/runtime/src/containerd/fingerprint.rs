//! A fingerprint of what a containerd was started from: configuration, programs and environment. The process carries it in an environment
//! variable, so any later agent can read it from the kernel and tell whether containerd is outdated.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sha2::{Digest, Sha256};

use super::config::MachineFacts;

pub(super) const VARIABLE: &str = "XEBEC_CONTAINERD_FINGERPRINT";
/// The environment variables that affect how containerd connects to image registries.
const REGISTRY_VARIABLES: [&str; 8] =
    ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR"];

/// A fingerprint of a containerd setup, for detecting which of its parts have changed. It holds `PART=HASH` for each part, separated by
/// commas. The default value is empty, so every part counts as outdated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Fingerprint(pub(super) String);

impl Fingerprint {
    /// Returns the fingerprint that containerd would have if it were started now. A fingerprint identifies containerd's configuration, its
    /// binary, its shim and its environment.
    pub(super) fn desired(config: &str, facts: &MachineFacts) -> Fingerprint {
        let environment = REGISTRY_VARIABLES.map(std::env::var_os);
        Fingerprint::of_parts([
            ("configuration", config.to_owned()),
            ("binary", identity(&facts.containerd)),
            ("shim", identity(&facts.shim)),
            ("environment", format!("{environment:?}")),
        ])
    }

    fn of_parts<const N: usize>(parts: [(&str, String); N]) -> Fingerprint {
        let hash = |text: String| hex::encode(&Sha256::digest(text.as_bytes())[..8]);
        let parts = parts.map(|(part, text)| format!("{part}={}", hash(text)));
        Fingerprint(parts.join(","))
    }

    /// Returns the fingerprint of the configuration, programs and environment that the running containerd `pid` was started from. The
    /// fingerprint is read from an environment variable of that process.
    pub(super) fn of_process(pid: i32) -> Fingerprint {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let environment = String::from_utf8_lossy(&environment);
        let mut variables = environment.split('\0');
        let value = variables.find_map(|one| one.strip_prefix(VARIABLE)?.strip_prefix('='));
        Fingerprint(value.unwrap_or_default().to_owned())
    }

    /// Returns the names of the parts in which `running` differs from this fingerprint.
    pub(super) fn changes_since(&self, running: &Fingerprint) -> Vec<&str> {
        let is_new = |part: &&str| !running.0.split(',').any(|old| old == *part);
        let changed = self.0.split(',').filter(is_new);
        changed.filter_map(|part| part.split('=').next()).collect()
    }
}

/// Returns a text that changes whenever a program is replaced: its path, inode, size and modification time. No single value is enough,
/// because a package installs a file with an old modification time, and an overwritten file keeps its inode.
pub(super) fn identity(program: &Path) -> String {
    let file = std::fs::metadata(program).ok();
    let file = file.map(|file| (file.ino(), file.size(), file.mtime(), file.mtime_nsec()));
    format!("{} {file:?}", program.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparing_the_running_and_the_desired_containerd_setup_names_the_changed_parts() {
        let of = |a: &str, b: &str| Fingerprint::of_parts([("a", a.into()), ("b", b.into())]);
        for (running, changes) in
            [(of("1", "2"), ""), (of("0", "2"), "a"), (of("2", "1"), "a b"), (Fingerprint::default(), "a b")]
        {
            assert_eq!(of("1", "2").changes_since(&running).join(" "), changes);
        }
    }
}
