//! Lays out the command-line help. It lists the commands in groups, adds examples, and shows only the common flags under `-h`.

use clap::{Command, CommandFactory};

use super::{Cli, maturity};

/// The groups in which the help lists the commands. Commands that are not named here are listed last.
const GROUPS: [(&str, &str); 6] = [
    ("Set up", "check install kubeconfig token upgrade import migrate uninstall"),
    ("Diagnose", "status history ui report explain-connection ctr crictl"),
    ("Maintain", "undo member snapshot cluster certificate secrets-encrypt halt"),
    ("Run in the foreground", "server agent witness store"),
    ("Test", "run envtest"),
    ("Other", "completion version"),
];

/// The flags that `-h` shows for the commands that have many flags.
#[rustfmt::skip]
const COMMON_FLAGS: [(&str, &str); 4] = [
    ("run", "simulated-nodes node image-archive from save"),
    ("server", "data-dir config advertise-address tls-san cluster-cidr service-cidr load-balancer-pool api-vip node-name join token \
                write-kubeconfig-mode disable-agent disable ingress-controller"),
    ("agent", "server token data-dir config node-name node-ip network-interface node-label node-taint private-registry"),
    ("store", "name data-dir config-file listen-client-urls advertise-client-urls listen-peer-urls initial-advertise-peer-urls \
               initial-cluster cert-file key-file trusted-ca-file"),
];

/// The example command lines for the help. Each is shown in the help of its command and of the parent command.
const EXAMPLES: &str = "\
xebec install server --tls-san cluster.example.com
xebec install server --join https://192.0.2.11:6443 --token TOKEN
xebec install agent --server https://192.0.2.11:6443 --token TOKEN
xebec install witness --join https://192.0.2.11:6443 --token TOKEN
xebec check server
xebec check agent --server https://192.0.2.11:6443 --token TOKEN
xebec check witness --join https://192.0.2.11:6443 --token TOKEN
xebec uninstall
xebec upgrade ./xebec
xebec server --data-dir /srv/xebec --tls-san cluster.example.com
xebec server --join https://192.0.2.11:6443 --token TOKEN
xebec agent --server https://192.0.2.11:6443 --token TOKEN
xebec witness --join https://192.0.2.11:6443 --token TOKEN
xebec store --data-dir /srv/store --listen-client-urls http://127.0.0.1:2379
xebec run --simulated-nodes 3 -- pytest
xebec run --node --image-archive operator.tar -- make e2e
xebec run --from nightly.snapshot -- kubectl get deployments -A
xebec envtest --garbage-collection
xebec token create --role server --ttl 1h
xebec token rotate --new-token TOKEN
xebec token rotate-server
xebec token list
xebec token delete abc123
xebec kubeconfig --merge
xebec kubeconfig --user jane --role edit --namespace shop --expires 30d
xebec member list
xebec member remove master-3
xebec member promote master-3
xebec snapshot save before-upgrade.snapshot
xebec snapshot list
xebec snapshot status before-upgrade.snapshot
xebec snapshot restore store.snapshot --data-dir /srv/store
xebec cluster restore before-upgrade.snapshot --replace
xebec cluster restore --to-time 2027-01-31T09:30:00Z --test-copy
xebec cluster reset
xebec cluster settings --set network-backend=vxlan
xebec cluster kubernetes-version
xebec cluster promote
xebec cluster rejoin --join https://192.0.2.11:6443 --token TOKEN
xebec import /var/lib/rancher/k3s/server/db/state.db --dry-run
xebec migrate control-plane --apply
xebec migrate node --token TOKEN --apply -- --max-pods 200
xebec migrate addons coredns --apply
xebec secrets-encrypt status
xebec secrets-encrypt rotate-keys
xebec secrets-encrypt rotate-root-key
xebec certificate status
xebec certificate rotate
xebec certificate rotate-ca
xebec certificate rotate-service-account-key
xebec status
xebec status --context edge-1 -o json
xebec history -n shop --since 2h
xebec history deployment/web
xebec undo namespace/shop
xebec undo --change 4711 --yes
xebec undo --since 10m --user kubernetes-admin -n shop
xebec ui --port 8001
xebec report --namespace shop
xebec explain-connection shop/web shop/db --port 5432
xebec halt --data-dir /srv/xebec
xebec ctr images list
xebec crictl ps
xebec completion bash
xebec version";

/// Returns the clap definition of the command line, with its help.
pub fn command() -> Command {
    let root = maturity::mark("xebec", Cli::command()).mut_subcommands(|command| shape("xebec", command));
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    let mut commands = Vec::from_iter(root.get_subcommands().filter(|command| !command.is_hide_set()));
    for (title, names) in GROUPS {
        template += &format!("\n{title}:\n");
        for command in commands.extract_if(.., |command| title == "Other" || has(names, command.get_name())) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let summary = about.split(['.', ':']).next().unwrap_or_default();
            template += &format!("  {:<20}{summary}\n", command.get_name());
        }
    }
    root.help_template(template + "\nExample:\n  sudo xebec install server\n\n`xebec COMMAND -h` shows the common flags of a command, and `--help` all of them.")
}

fn has(names: &str, name: &str) -> bool {
    names.split(' ').any(|one| one == name)
}

fn shape(parent: &str, mut command: Command) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let own = EXAMPLES
        .lines()
        .filter(|line| line.strip_prefix(&path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' ')));
    let own = Vec::from_iter(own);
    let examples = format!("Examples:\n  {}", own.join("\n  "));
    if let Some((_, common)) = COMMON_FLAGS.iter().find(|(name, _)| *name == command.get_name()) {
        command = command
            .mut_args(|flag| {
                let is_common = flag.get_long().is_none_or(|name| has(common, name));
                flag.hide_short_help(!is_common)
            })
            .after_help(format!("{examples}\n\nThese are the common flags. `{path} --help` shows all."))
            .after_long_help(examples);
    } else if !own.is_empty() {
        command = command.after_help(examples);
    }
    command.mut_subcommands(|below| shape(&path, below))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_short_help_with_an_example_that_parses() {
        for example in EXAMPLES.lines() {
            let parsed = command().try_get_matches_from(example.split(' '));
            parsed.unwrap_or_else(|error| panic!("{example}: {error}"));
        }
        for command in command().get_subcommands_mut().filter(|command| !command.is_hide_set()) {
            let help = command.render_help().to_string();
            assert!(help.contains("Examples:") && help.lines().count() <= 70, "{help}");
            for (_, flags) in COMMON_FLAGS.iter().filter(|(name, _)| *name == command.get_name()) {
                assert_eq!(flags.split(' ').find(|flag| !help.contains(&format!("  --{flag}"))), None);
            }
        }
    }
}
