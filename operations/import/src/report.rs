//! The report that an import and its dry run print.

use std::fmt::{self, Display, Formatter};

use cluster_settings::{ClusterSettings, Values, joined};

use crate::survey::Counts;
use crate::{Credentials, Survey};

/// The unsafe sysctls that k3s lets pods set, unless its ServiceLB is turned off.
pub const K3S_SYSCTLS: &str = "net.ipv4.ip_forward,net.ipv6.conf.all.forwarding";
/// The maximum number of example names that the report shows for one component.
const EXAMPLES: usize = 5;
/// The prefixes of the kube-apiserver flags that control access, admission and audit logging.
const POLICY_FLAGS: [&str; 8] = [
    "oidc-",
    "authentication-config",
    "authentication-token-webhook",
    "authorization-config",
    "authorization-webhook",
    "token-auth-file",
    "admission-control",
    "audit-policy",
];

/// The findings of an import, formatted as text.
pub struct Report<'a> {
    pub survey: &'a Survey,
    pub credentials: &'a Credentials,
    pub settings: &'a ClusterSettings,
}

impl Report<'_> {
    /// The flags that every master of the new cluster should get.
    fn server_flags(&self) -> Vec<String> {
        let settings = Values::from(self.settings.clone()).into_iter();
        let flags = settings.map(|(flag, value)| match value.as_str() {
            "true" => format!("--{flag}"),
            _ => format!("--{flag}={value}"),
        });
        let api = self.settings.api_address().to_string();
        let names = Vec::from_iter(self.credentials.tls_sans().filter(|name| *name != api));
        let names = (!names.is_empty()).then(|| format!("--tls-san={}", joined(&names)));
        let mut flags: Vec<String> = flags.chain(names).collect();
        // Without them, pods' tokens would be rejected.
        for flag in ["service-account-issuer", "api-audiences"] {
            if let Some(values) = self.survey.sources.flags.get(flag) {
                flags.extend(values.split(',').map(|value| format!("--{flag}={value}")));
            }
        }
        let sources = &self.survey.sources;
        flags.extend(sources.disables("local-storage").then(|| "--disable=local-storage".into()));
        if self.credentials.is_k3s && !sources.disables("servicelb") {
            flags.push(format!("--allowed-unsafe-sysctls={K3S_SYSCTLS}"));
        }
        flags
    }

    fn node_flags(&self) -> Vec<String> {
        let nodes = self.survey.sources.node_flags.iter().filter(|(_, names)| !names.is_empty());
        nodes.map(|(node, names)| format!("{node}: {}", joined(names).replace(',', ", "))).collect()
    }

    fn components(&self, is_replaced: bool) -> Vec<String> {
        let all = self.survey.components.iter();
        let all = all.filter(|(component, _)| component.is_replaced == is_replaced);
        let lines = all.map(|(component, places)| {
            let mut shown: Vec<_> = places.iter().take(EXAMPLES).cloned().collect();
            shown.extend((places.len() > EXAMPLES).then(|| format!("{} more", places.len() - EXAMPLES)));
            format!("{}: {}\n    {}", component.name, shown.join(", "), component.advice)
        });
        lines.collect()
    }

    fn changes(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (change, objects) in &self.survey.changes {
            lines.push(format!("{change}:"));
            lines.extend(objects.iter().map(|object| format!("  {object}")));
        }
        lines
    }

    fn warnings(&self) -> Vec<String> {
        let mut lines = self.components(false);
        for (flag, value) in &self.survey.sources.flags {
            let differs = match flag.as_str() {
                "enable-admission-plugins" => value != "NodeRestriction",
                _ => POLICY_FLAGS.iter().any(|start| flag.starts_with(start)),
            };
            lines.extend(differs.then(|| {
                format!("The old API server had --{flag}={value}, which `xebec migrate control-plane` translates.")
            }));
        }
        if !self.survey.no_longer_encrypted.is_empty() {
            let resources = joined(&self.survey.no_longer_encrypted);
            lines.push(format!("Xebec encrypts only Secrets at rest, not {resources}."));
        }
        if let dropped @ 1.. = self.credentials.dropped_keys {
            lines.push(format!(
                "Tokens of {dropped} earlier service-account keys need --service-account-key-file with the old file."
            ));
        }
        let logs = if self.credentials.is_k3s {
            "k3s agents cannot restart against Xebec, nor serve `kubectl logs` and `exec`: change them over soon."
        } else {
            "`kubectl logs` and `exec` reach a kubelet only if it has `serverTLSBootstrap: true`."
        };
        lines.push(logs.to_owned());
        lines
    }
}

fn counted(counts: &Counts) -> Vec<String> {
    counts.iter().map(|(what, count)| format!("{count:>7}  {what}")).collect()
}

impl Display for Report<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let survey = self.survey;
        let moved = format!("{} objects move", survey.moved.values().sum::<u64>());
        let sections = [
            (moved.as_str(), counted(&survey.moved)),
            ("Left out, and not needed", counted(&survey.left_out)),
            ("Xebec cannot serve", counted(&survey.unsupported)),
            ("Xebec replaces", self.components(true)),
            ("Objects that move unchanged, and that you must change", self.changes()),
            ("Warnings", self.warnings()),
            (
                "Settings that `xebec migrate` translates on each machine, with its registries and manifests",
                self.node_flags(),
            ),
            ("Flags for each master that you set up without `xebec migrate`", self.server_flags()),
        ];
        for (title, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
            writeln!(f, "{title}:\n  {}\n", lines.join("\n  "))?;
        }
        Ok(())
    }
}
