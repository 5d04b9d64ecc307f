//! Identifies the cgroups above the container level (all pods, QoS classes and single pods), and computes their names for each cgroup
//! driver. It does no I/O.
//!
//! Upstream: `pkg/kubelet/cm/cgroup_manager_linux.go`.

use k8s_openapi::api::core::v1::Pod;
use node_core::requirements::{QosClass, qos_class};
use node_core::spec;

use super::Driver;

pub(super) const CLASSES: [QosClass; 3] = [QosClass::Guaranteed, QosClass::Burstable, QosClass::BestEffort];

/// A cgroup that the agent manages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cgroup {
    /// `kubepods`: all pods together.
    Pods,
    /// The cgroup that contains the pods of one QoS class. The class Guaranteed has no cgroup of its own, so for it this is `kubepods`.
    Class(QosClass),
    /// The cgroup of a pod, identified by its QoS class and uid.
    Pod(QosClass, String),
}

impl Cgroup {
    pub fn of(pod: &Pod) -> Cgroup {
        Cgroup::Pod(qos_class(pod), spec::uid(pod).to_owned())
    }

    /// Returns the cgroups that a pod may have if only its uid is known: one for each QoS class.
    pub(super) fn candidates(uid: &str) -> [Cgroup; 3] {
        CLASSES.map(|class| Cgroup::Pod(class, uid.to_owned()))
    }

    fn components(&self) -> Vec<String> {
        let (class, uid) = match self {
            Cgroup::Pods => (QosClass::Guaranteed, None),
            Cgroup::Class(class) => (*class, None),
            Cgroup::Pod(class, uid) => (*class, Some(format!("pod{uid}"))),
        };
        let class = match class {
            QosClass::Guaranteed => None,
            QosClass::Burstable => Some("burstable".to_owned()),
            QosClass::BestEffort => Some("besteffort".to_owned()),
        };
        let all = [Some("kubepods".to_owned()), class, uid];
        all.into_iter().flatten().collect()
    }

    /// Returns the name of this cgroup's systemd slice.
    pub(super) fn slice(&self) -> String {
        slice(&self.components())
    }

    /// Returns this cgroup's path below the root of the tree, with a leading slash.
    pub(super) fn path(&self, driver: Driver) -> String {
        let components = self.components();
        let directory = |index: usize| match driver {
            Driver::Cgroupfs => format!("/{}", components[index]),
            Driver::Systemd => format!("/{}", slice(&components[..=index])),
        };
        (0..components.len()).map(directory).collect()
    }
}

/// Builds a systemd slice name from path components. Dashes inside a component are escaped, since a dash separates the levels of the tree.
fn slice(components: &[String]) -> String {
    let escaped: Vec<String> = components.iter().map(|c| c.replace('-', "_")).collect();
    format!("{}.slice", escaped.join("-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_paths_match_those_of_the_kubelet() {
        for (cgroup, cgroupfs, systemd) in [
            (Cgroup::Pods, "/kubepods", "/kubepods.slice"),
            (
                Cgroup::Pod(QosClass::Guaranteed, "a-b".into()),
                "/kubepods/poda-b",
                "/kubepods.slice/kubepods-poda_b.slice",
            ),
            (Cgroup::Class(QosClass::BestEffort), "/kubepods/besteffort", "/kubepods.slice/kubepods-besteffort.slice"),
            (
                Cgroup::Pod(QosClass::Burstable, "a-b".into()),
                "/kubepods/burstable/poda-b",
                "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-poda_b.slice",
            ),
        ] {
            assert_eq!(cgroup.path(Driver::Cgroupfs), cgroupfs);
            assert_eq!(cgroup.path(Driver::Systemd), systemd);
            assert!(systemd.ends_with(&format!("/{}", cgroup.slice())));
        }
    }
}
