//! Marks the commands and flags that are not stable in the help. docs/support.md says what each maturity means, and lists the same names.

use clap::builder::StyledStr;
use clap::{Arg, Command};

/// The commands and flags of each maturity. A name that ends in `*` stands for all that begin with it.
#[rustfmt::skip]
const UNSTABLE: [(&str, &[&str]); 2] = [
    ("beta", &[
        "xebec install", "xebec status", "xebec ui", "xebec history", "xebec undo", "--history-*",
        "xebec cluster restore", "xebec cluster reset", "xebec cluster rejoin", "xebec cluster promote", "--cluster-reset",
        "xebec secrets-encrypt rotate-keys", "xebec certificate rotate*", "xebec cluster kubernetes-version",
        "xebec import", "xebec migrate", "--load-balancer-pool", "--gateway-api", "--oidc-*", "--authentication-config",
        "--authentication-token-webhook-*", "--authorization-config", "--authorization-webhook-*", "--audit-webhook-*",
        "--selinux", "--offline-*", "xebec check", "xebec uninstall", "xebec envtest", "xebec report", "xebec explain-connection",
        "--disable-firewall-rules",
    ]),
    ("experimental", &[
        "--self-fence", "--embedded-registry", "xebec token rotate-server", "xebec secrets-encrypt rotate-root-key",
    ]),
];

fn covers(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
}

/// Returns `help` with the maturity of `name` before it, unless that is stable.
fn marked(name: &str, help: Option<&StyledStr>) -> Option<String> {
    let (maturity, _) = UNSTABLE.iter().find(|(_, patterns)| patterns.iter().any(|pattern| covers(pattern, name)))?;
    Some(format!("({maturity}) {}", help?))
}

fn mark_flag(mut flag: Arg) -> Arg {
    let Some(name) = flag.get_long().map(|long| format!("--{long}")) else {
        return flag;
    };
    if let Some(help) = marked(&name, flag.get_help()) {
        flag = flag.help(help);
    }
    if let Some(help) = marked(&name, flag.get_long_help()) {
        flag = flag.long_help(help);
    }
    flag
}

/// Marks `command`, which is called as `path`, with its flags and subcommands.
pub fn mark(path: &str, mut command: Command) -> Command {
    if let Some(about) = marked(path, command.get_about()) {
        command = command.about(about);
    }
    if let Some(about) = marked(path, command.get_long_about()) {
        command = command.long_about(about);
    }
    command.mut_args(mark_flag).mut_subcommands(|below| {
        let path = format!("{path} {}", below.get_name());
        mark(&path, below)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the name and the help of every command and flag.
    fn helps(path: &str, command: &Command) -> Vec<(String, String)> {
        let text = |help: Option<&StyledStr>| help.map(ToString::to_string).unwrap_or_default();
        let mut all = vec![(path.to_owned(), text(command.get_about()))];
        let flags = command.get_arguments().filter(|flag| !flag.is_hide_set());
        all.extend(flags.filter_map(|flag| Some((format!("--{}", flag.get_long()?), text(flag.get_help())))));
        all.extend(command.get_subcommands().flat_map(|below| helps(&format!("{path} {}", below.get_name()), below)));
        all
    }

    #[test]
    fn help_marks_what_the_support_matrix_calls_beta_or_experimental() {
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/support.md")).unwrap();
        let helps = helps("xebec", &crate::cli::help::command());
        for (maturity, patterns) in UNSTABLE {
            let cell = format!("| {maturity} |");
            let cells = page.lines().filter_map(|row| Some(row.split_once(&cell)?.1));
            let listed = BTreeSet::from_iter(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
            assert_eq!(listed, BTreeSet::from_iter(patterns.iter().copied()));
            for pattern in patterns {
                let found = Vec::from_iter(helps.iter().filter(|(name, _)| covers(pattern, name)));
                let is_marked = found.iter().all(|(_, help)| help.starts_with(&format!("({maturity}) ")));
                assert!(!found.is_empty() && is_marked, "{pattern}: {found:?}");
            }
        }
    }
}
