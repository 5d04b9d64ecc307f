//! Which controllers run: the list of kube-controller-manager's `--controllers`, with its names.
//!
//! Upstream: `cmd/kube-controller-manager/names`.

use std::fmt;
use std::str::FromStr;

use crate::table::ROWS;

/// The names of the controllers that run inside the leader's API server, and so are not among those that this crate starts.
const OUTSIDE_TABLE: [&str; 2] = ["clusterrole-aggregation-controller", "resourcequota-controller"];

/// Every controller name that kube-controller-manager knows, each with its former short name, or an empty string if it had none.
const NAMES: &[(&str, &str)] = &[
    ("bootstrap-signer-controller", "bootstrapsigner"),
    ("certificatesigningrequest-approving-controller", "csrapproving"),
    ("certificatesigningrequest-cleaner-controller", "csrcleaner"),
    ("certificatesigningrequest-signing-controller", "csrsigning"),
    ("cloud-node-lifecycle-controller", "cloud-node-lifecycle"),
    ("clusterrole-aggregation-controller", "clusterrole-aggregation"),
    ("cronjob-controller", "cronjob"),
    ("daemonset-controller", "daemonset"),
    ("deployment-controller", "deployment"),
    ("device-taint-eviction-controller", ""),
    ("disruption-controller", "disruption"),
    ("endpoints-controller", "endpoint"),
    ("endpointslice-controller", "endpointslice"),
    ("endpointslice-mirroring-controller", "endpointslicemirroring"),
    ("ephemeral-volume-controller", "ephemeral-volume"),
    ("garbage-collector-controller", "garbagecollector"),
    ("horizontal-pod-autoscaler-controller", "horizontalpodautoscaling"),
    ("job-controller", "job"),
    ("kube-apiserver-serving-clustertrustbundle-publisher-controller", ""),
    ("legacy-serviceaccount-token-cleaner-controller", "legacy-service-account-token-cleaner"),
    ("namespace-controller", "namespace"),
    ("node-ipam-controller", "nodeipam"),
    ("node-lifecycle-controller", "nodelifecycle"),
    ("node-route-controller", "route"),
    ("persistentvolume-attach-detach-controller", "attachdetach"),
    ("persistentvolume-binder-controller", "persistentvolume-binder"),
    ("persistentvolume-expander-controller", "persistentvolume-expander"),
    ("persistentvolume-protection-controller", "pv-protection"),
    ("persistentvolumeclaim-protection-controller", "pvc-protection"),
    ("pod-garbage-collector-controller", "podgc"),
    ("podcertificaterequest-cleaner-controller", ""),
    ("podgroup-protection-controller", ""),
    ("replicaset-controller", "replicaset"),
    ("replicationcontroller-controller", "replicationcontroller"),
    ("resourceclaim-controller", "resource-claim-controller"),
    ("resourcepoolstatusrequest-controller", ""),
    ("resourcequota-controller", "resourcequota"),
    ("root-ca-certificate-publisher-controller", "root-ca-cert-publisher"),
    // Only Xebec has it.
    ("runtimeclass-controller", ""),
    ("selinux-warning-controller", ""),
    ("service-ca-certificate-publisher-controller", "service-ca-cert-publisher"),
    ("service-cidr-controller", ""),
    ("service-lb-controller", "service"),
    ("serviceaccount-controller", "serviceaccount"),
    ("serviceaccount-token-controller", "serviceaccount-token"),
    ("statefulset-controller", "statefulset"),
    ("storage-version-migrator-controller", "svm"),
    ("storageversion-garbage-collector-controller", "storage-version-gc"),
    ("taint-eviction-controller", ""),
    ("token-cleaner-controller", "tokencleaner"),
    ("ttl-after-finished-controller", "ttl-after-finished"),
    ("ttl-controller", "ttl"),
    ("validatingadmissionpolicy-status-controller", ""),
    ("volumeattributesclass-protection-controller", ""),
];

/// The parsed `--controllers` list, which selects the controllers that run. By default all of them run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerList(Vec<Choice>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    All,
    Only(&'static str),
    Without(&'static str),
}

/// The error for an invalid name in the list of controllers.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum InvalidControllerList {
    #[error("{name:?} is not in the list of known controllers: {}", present().join(", "))]
    Unknown { name: String },
    #[error("{name:?} is a controller of Kubernetes that Xebec does not have; these can run: {}", present().join(", "))]
    Absent { name: String },
}

/// Returns the names of the controllers that Xebec has, in the order of `NAMES`.
fn present() -> Vec<&'static str> {
    let all = NAMES.iter().map(|(name, _)| *name);
    all.filter(|name| is_present(name)).collect()
}

fn is_present(name: &str) -> bool {
    OUTSIDE_TABLE.contains(&name) || ROWS.iter().any(|row| row.name == name)
}

impl Default for ControllerList {
    fn default() -> Self {
        Self(vec![Choice::All])
    }
}

impl FromStr for ControllerList {
    type Err = InvalidControllerList;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let words = text.split(',').map(str::trim).filter(|w| !w.is_empty());
        words.map(choice).collect::<Result<_, _>>().map(Self)
    }
}

fn choice(word: &str) -> Result<Choice, InvalidControllerList> {
    if word == "*" {
        return Ok(Choice::All);
    }
    let (name, without) = match word.strip_prefix('-') {
        Some(name) => (name, true),
        None => (word, false),
    };
    let known = NAMES.iter().find(|(full, short)| *full == name || !name.is_empty() && *short == name);
    match known {
        None => Err(InvalidControllerList::Unknown { name: name.into() }),
        // What is not there can be left out by those who bring it themselves.
        Some((full, _)) if without => Ok(Choice::Without(full)),
        Some((full, _)) if is_present(full) => Ok(Choice::Only(full)),
        Some(_) => Err(InvalidControllerList::Absent { name: name.into() }),
    }
}

impl fmt::Display for ControllerList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.0.iter().map(|choice| match choice {
            Choice::All => "*".to_owned(),
            Choice::Only(name) => (*name).to_owned(),
            Choice::Without(name) => format!("-{name}"),
        });
        f.write_str(&words.collect::<Vec<_>>().join(","))
    }
}

impl ControllerList {
    /// Returns this list of controllers with `node-ipam-controller`, which assigns pod CIDRs to nodes, disabled even if the list names it.
    #[must_use]
    pub fn without_node_ipam(mut self) -> Self {
        self.0.insert(0, Choice::Without("node-ipam-controller"));
        self
    }

    /// Returns whether the controller with this full name is enabled. Its first mention in the list decides, and `*` applies only if it is
    /// not mentioned.
    pub fn runs(&self, name: &str) -> bool {
        let mention = self.0.iter().find_map(|choice| match choice {
            Choice::Only(n) if *n == name => Some(true),
            Choice::Without(n) if *n == name => Some(false),
            _ => None,
        });
        mention.unwrap_or_else(|| self.0.contains(&Choice::All))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_controllers_flag_is_parsed_as_upstream_parses_it() {
        let check = |text: &str, expect: [bool; 3]| {
            let list: ControllerList = text.parse().expect(text);
            let names = ["node-ipam-controller", "bootstrap-signer-controller", "job-controller"];
            assert_eq!(names.map(|name| list.runs(name)), expect, "{text}");
            assert_eq!(list.to_string().parse(), Ok(list), "{text}");
        };
        check("*", [true, true, true]);
        check("*,-nodeipam,bootstrapsigner", [false, true, true]);
        check("-node-ipam-controller, *", [false, true, true]);
        check("job", [false, false, true]);
        check("-job", [false, false, false]);
        check("job,-job,*", [true, true, true]);
        check("*,-selinux-warning-controller", [true, true, true]);
        let list = ControllerList::from_str("nodeipam,*").unwrap();
        let list = list.without_node_ipam();
        assert!(!list.runs("node-ipam-controller") && list.runs("job-controller"));
    }

    #[test]
    fn unknown_controller_names_are_rejected_with_the_list_of_valid_ones() {
        let error = |text: &str| text.parse::<ControllerList>().expect_err(text).to_string();
        let unknown = error("*,-nodeimap");
        assert!(
            unknown.starts_with("\"nodeimap\" is not in the list of known controllers: bootstrap-signer-controller, ")
        );
        assert!(!unknown.contains("selinux-warning"));
        assert!(error("selinux-warning-controller").contains("that Xebec does not have"));
        assert!(error("-").starts_with("\"\" is not"));
    }

    #[test]
    fn every_controller_has_an_upstream_name() {
        for name in ROWS.iter().map(|row| row.name).chain(OUTSIDE_TABLE) {
            assert!(NAMES.iter().any(|(known, _)| *known == name), "{name}");
        }
    }
}
