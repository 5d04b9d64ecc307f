//! What can be seen from outside: of a machine, of its API, and of a command.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::Deserialize;

use super::step::{Credential, Step};

/// The kind of a credential that the operator holds, and its number.
pub type CredentialId = (Credential, usize);

/// A machine, as `inspect.sh` prints it. A text is empty if the machine has no such thing.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Machine {
    /// The role whose service is enabled.
    pub role: String,
    /// The id of the service's start, if that has completed.
    pub invocation: String,
    pub running_build: String,
    pub installed_build: String,
    /// The build that the last upgrade has replaced.
    pub previous_build: String,
    /// Whether the machine is unplugged, has a typo in its configuration, or has replaced its server token.
    pub is_impaired: bool,
    /// The names of the pods that run more than once on this machine.
    pub duplicate_pods: String,
    /// The checksums of the configuration files, by path.
    pub files: BTreeMap<String, String>,
    /// The content of each volume and the size of each snapshot, by name.
    pub data: BTreeMap<String, String>,
    /// The checksums of the CA's and the service-account keys, including those that were moved aside.
    pub keys: BTreeSet<String>,
    /// What the machine's API shows, if it serves.
    #[serde(skip)]
    pub view: Option<View>,
}

#[derive(Clone, Debug, Default)]
pub struct View {
    /// The UID of the namespace `kube-system`.
    pub cluster: String,
    /// The names of the datastore's members.
    pub members: BTreeSet<String>,
    pub nodes: BTreeMap<String, Node>,
    /// The operator's Secrets with their data, or `None` if the cluster's Secrets cannot be read.
    pub secrets: Option<BTreeSet<String>>,
    pub claims: BTreeSet<String>,
    pub config_maps: BTreeSet<String>,
    pub replica_sets: BTreeSet<String>,
    pub accepted: BTreeSet<CredentialId>,
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    pub max_pods: u64,
    /// When the node has last renewed its Lease.
    pub heartbeat: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Success,
    Failure,
    Interrupted,
}

pub struct Outcome {
    pub began: Timestamp,
    pub exit: Exit,
    pub printed: String,
}

/// A step with the states of all machines around it.
pub struct Transition<'a> {
    pub step: &'a Step,
    pub outcome: &'a Outcome,
    pub before: &'a [Machine],
    pub after: &'a [Machine],
}

impl Machine {
    pub fn runs(&self) -> bool {
        !self.invocation.is_empty()
    }

    pub fn accepted(&self) -> impl Iterator<Item = CredentialId> {
        self.view.iter().flat_map(|view| &view.accepted).copied()
    }
}

impl Transition<'_> {
    /// Returns the step's machine before and after it.
    pub fn target(&self) -> (&Machine, &Machine) {
        (&self.before[self.step.machine], &self.after[self.step.machine])
    }

    /// Returns each machine's number, with its states before and after the step.
    pub fn machines(&self) -> impl Iterator<Item = (usize, &Machine, &Machine)> {
        self.before.iter().zip(self.after).enumerate().map(|(machine, (before, after))| (machine, before, after))
    }

    pub fn succeeded(&self) -> bool {
        self.outcome.exit == Exit::Success
    }

    pub fn names(&self, name: &str) -> bool {
        self.outcome.printed.contains(name)
    }
}
