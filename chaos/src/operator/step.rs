//! What the operator can do to a machine. Machines are numbered from 0.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub machine: usize,
    pub action: Action,
    /// Whether the message of a failure has recommended this step.
    pub is_advised: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Installs a master without `--join`.
    Found,
    Join {
        role: Role,
        master: usize,
        token: Token,
    },
    /// Installs the machine's role again.
    Install(Flags),
    /// Writes `max-pods` to the configuration file.
    Edit(u64),
    /// Installs a node that runs pods with another `--data-dir` and without a halt, and then returns to the usual directory.
    ChangeDataDir {
        moves_data: bool,
    },
    Uninstall,
    Purge,
    /// Runs a purge at a terminal, and answers no.
    DeclinePurge,
    Status,
    /// Creates a Secret, and a pod on `node` that writes to a volume.
    Deploy {
        node: usize,
    },
    Snapshot,
    /// Restores the last snapshot of the machine `of`, with the token of its cluster.
    Restore {
        of: usize,
    },
    Reset,
    Rejoin {
        master: usize,
    },
    /// Begins to rotate the CA or the service-account key.
    Rotate(Credential),
    /// Finishes a rotation, deletes the join token, or changes the pre-shared token.
    Revoke(Credential),
    RotateDataKey,
    /// Upgrades to a build that differs from the binary under test only by this number at its end.
    Upgrade(u64),
    RollBack,
    /// Begins a period, in which a ConfigMap is deleted and this happens too.
    Mistake(Mistake),
    Undo {
        partial: bool,
    },
    Damage(Damage),
    Unplug,
    PowerCycle,
    /// Ends all damage but the loss of files, and starts the service.
    Repair,
    /// Runs a recommended command that is none of the other actions.
    Run(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Agent,
    Witness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token {
    /// A new token, which the machine `by` creates for `role`.
    Created { by: usize, role: Role },
    /// The token with which every cluster is founded.
    PreShared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flags {
    None,
    MaxPods(u64),
    /// `--config`, with the installed file and one that has only an unrelated setting.
    Config,
    NoStart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Credential {
    Certificate,
    ServiceAccountToken,
    JoinToken,
    PreSharedToken,
    /// A CA of the store or of the front proxy. A master accepts it while it serves with that certificate in its files.
    InternalCa,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// A StatefulSet grows whose claims a scale-down deletes.
    ScaleUp,
    /// The claims are deleted, and their volumes are saved with the policy `Retain`.
    Rescue,
    /// A Deployment comes and goes.
    Trial,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    Stop,
    /// A file of the datastore is lost.
    Datastore,
    /// The file `token` is lost.
    TokenFile,
    /// The file `sa.key` is lost.
    SigningKey,
    /// The file `ca.crt` is lost.
    CaFile,
    /// The configuration file gets an unknown key.
    Typo,
    /// The installed build fails at every start.
    Build,
}

/// Returns the host name and node name of a machine.
pub fn name(machine: usize) -> String {
    format!("machine-{machine}")
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
            Self::Witness => "witness",
        }
    }
}

impl Action {
    pub fn on(self, machine: usize) -> Step {
        Step { machine, action: self, is_advised: false }
    }

    pub fn installs(&self) -> bool {
        matches!(self, Self::Found | Self::Join { .. } | Self::Install(_))
    }

    /// Returns whether the operator first gets a credential of each kind, so that a snapshot has them and a rotation outdates them.
    pub fn needs_credentials(&self) -> bool {
        matches!(self, Self::Snapshot | Self::Rotate(_) | Self::Revoke(Credential::JoinToken | Credential::InternalCa))
    }
}

impl Step {
    pub fn machines_needed(&self) -> usize {
        let other = match self.action {
            Action::Join { master, token: Token::Created { by, .. }, .. } => master.max(by),
            Action::Join { master, .. } | Action::Rejoin { master } => master,
            Action::Deploy { node } => node,
            Action::Restore { of } => of,
            _ => 0,
        };
        self.machine.max(other) + 1
    }
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let advised = if self.is_advised { ", as advised" } else { "" };
        write!(formatter, "{} {:?}{advised}", name(self.machine), self.action)
    }
}
