//! The cgroup tree above containers: `kubepods`, its QoS classes, one group for each pod. cgroup v1 and v2.
//!
//! Limits of a pod as a whole are written here; those of containers are the runtime's. A kernel that refuses is logged: pods run
//! without the outer limit rather than not at all.
//!
//! Upstream: `pkg/kubelet/cm`.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;

use crate::pod::spec;
use crate::resources::{self, CPU_PERIOD_US, PodResources, QosClass};

/// Where the kernel shows cgroups.
const ROOT: &str = "/sys/fs/cgroup";
/// Controllers whose limits are written for pods.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// Who makes cgroups below a parent: the runtime itself, or systemd by slices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Driver {
    Cgroupfs,
    Systemd,
}

/// The cgroup tree of this node.
#[derive(Debug, Clone)]
pub(crate) struct Cgroups {
    root: PathBuf,
    unified: bool,
    driver: Driver,
}

impl Cgroups {
    /// The tree as the kernel has it: version 2 where it has controllers, else version 1.
    pub(crate) fn detect(driver: Driver) -> Cgroups {
        let controllers =
            std::fs::read_to_string(format!("{ROOT}/cgroup.controllers")).unwrap_or_default();
        Cgroups {
            root: ROOT.into(),
            unified: !controllers.trim().is_empty(),
            driver,
        }
    }

    /// Whether limits are those of version 2.
    pub(crate) fn is_unified(&self) -> bool {
        self.unified
    }

    pub(crate) fn driver(&self) -> Driver {
        self.driver
    }

    /// The `cgroup_parent` of a pod's containers.
    pub(crate) fn pod_parent(&self, pod: &Pod) -> String {
        pod_parent(resources::qos_class(pod), spec::uid(pod), self.driver)
    }

    /// Creates the pod's cgroup and writes its limits.
    pub(crate) fn create_pod(&self, pod: &Pod) {
        if self.driver == Driver::Systemd {
            return;
        }
        for directory in self.directories(&self.pod_parent(pod)) {
            if let Err(error) = self.create(&directory) {
                tracing::warn!(%error, path = %directory.display(), "failed to create the pod's cgroup");
            }
        }
        self.limit_pod(pod, resources::pod_resources(pod));
    }

    /// Writes what the pod as a whole may use.
    pub(crate) fn limit_pod(&self, pod: &Pod, sum: PodResources) {
        if self.driver == Driver::Systemd {
            return;
        }
        let parent = self.pod_parent(pod);
        let writes = if self.unified {
            limits_v2(sum)
        } else {
            limits_v1(sum)
        };
        self.write(&parent, writes);
    }

    fn write(&self, parent: &str, writes: Vec<ControlWrite>) {
        for (controller, file, value) in writes {
            let directory = self.directory(controller, parent);
            if let Err(error) = std::fs::write(directory.join(file), &value) {
                tracing::debug!(%error, parent, file, value, "failed to write a cgroup limit");
            }
        }
    }

    /// Shares the processors out between the classes by what is asked for, in millicores: all pods have what the node gives, those
    /// that ask for nothing have what is left.
    pub(crate) fn update_qos_cgroups(&self, node: i64, burstable: i64) {
        if self.driver == Driver::Systemd {
            return;
        }
        let classes = [
            ("/kubepods", node),
            ("/kubepods/burstable", burstable),
            ("/kubepods/besteffort", 0),
        ];
        for (class, asked) in classes {
            if self.directory("cpu", class).is_dir() {
                self.write(class, vec![weight(self.unified, asked)]);
            }
        }
    }

    /// The memory that the pod uses now, in bytes; None where systemd keeps its cgroup.
    pub(crate) fn pod_memory(&self, pod: &Pod) -> Option<i64> {
        let file = if self.unified {
            "memory.current"
        } else {
            "memory.usage_in_bytes"
        };
        let directory = self.directory("memory", &self.pod_parent(pod));
        let text = std::fs::read_to_string(directory.join(file)).ok()?;
        text.trim().parse().ok()
    }

    /// Removes the pod's cgroup with what is below it, now empty.
    pub(crate) fn remove_pod(&self, uid: &str) {
        if self.driver == Driver::Systemd {
            return;
        }
        for class in [
            QosClass::Guaranteed,
            QosClass::Burstable,
            QosClass::BestEffort,
        ] {
            let parent = pod_parent(class, uid, Driver::Cgroupfs);
            for directory in self
                .all_controllers()
                .map(|d| d.join(parent.trim_start_matches('/')))
            {
                remove_tree(&directory);
            }
        }
    }

    /// The memory and CPU files' directory of a pod, for its statistics.
    pub(crate) fn directory(&self, controller: &str, parent: &str) -> PathBuf {
        let below = parent.trim_start_matches('/');
        if self.unified {
            self.root.join(below)
        } else {
            self.root.join(controller).join(below)
        }
    }

    fn directories(&self, parent: &str) -> Vec<PathBuf> {
        let count = if self.unified { 1 } else { CONTROLLERS.len() };
        CONTROLLERS[..count]
            .iter()
            .map(|c| self.directory(c, parent))
            .collect()
    }

    fn all_controllers(&self) -> Box<dyn Iterator<Item = PathBuf>> {
        if self.unified {
            return Box::new(std::iter::once(self.root.clone()));
        }
        let entries = std::fs::read_dir(&self.root)
            .into_iter()
            .flatten()
            .flatten();
        Box::new(entries.map(|e| e.path()).filter(|p| p.is_dir()))
    }

    fn create(&self, directory: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(directory)?;
        if self.unified {
            let above: Vec<&Path> = directory
                .ancestors()
                .skip(1)
                .take_while(|p| p.starts_with(&self.root))
                .collect();
            for ancestor in above.into_iter().rev() {
                // One by one: a kernel without one of them refuses them all together.
                for wanted in ["+cpu", "+memory", "+pids", "+cpuset", "+io"] {
                    let _ = std::fs::write(ancestor.join("cgroup.subtree_control"), wanted);
                }
            }
        }
        Ok(())
    }
}

fn pod_parent(class: QosClass, uid: &str, driver: Driver) -> String {
    let class = match class {
        QosClass::Guaranteed => "",
        QosClass::Burstable => "burstable",
        QosClass::BestEffort => "besteffort",
    };
    match (driver, class) {
        (Driver::Cgroupfs, "") => format!("/kubepods/pod{uid}"),
        (Driver::Cgroupfs, class) => format!("/kubepods/{class}/pod{uid}"),
        (Driver::Systemd, "") => format!("kubepods-pod{}.slice", uid.replace('-', "_")),
        (Driver::Systemd, class) => format!("kubepods-{class}-pod{}.slice", uid.replace('-', "_")),
    }
}

/// A line to write: controller, file, value.
type ControlWrite = (&'static str, &'static str, String);

/// The part of the processors that goes with a request in millicores, when there is not enough for all.
fn weight(unified: bool, milli_cpu: i64) -> ControlWrite {
    let shares = resources::cpu_shares(milli_cpu);
    if unified {
        // The kernel's weights are 1 to 10000 where shares were 2 to 262144.
        let weight = 1 + ((shares - 2) * 9999) / 262_142;
        ("cpu", "cpu.weight", weight.to_string())
    } else {
        ("cpu", "cpu.shares", shares.to_string())
    }
}

fn limits_v1(sum: PodResources) -> Vec<ControlWrite> {
    let or_none = |limit: i64, value: i64| if limit > 0 { value } else { -1 }.to_string();
    let quota = resources::cpu_quota(sum.cpu_limit);
    vec![
        weight(false, sum.cpu_request),
        ("cpu", "cpu.cfs_period_us", CPU_PERIOD_US.to_string()),
        ("cpu", "cpu.cfs_quota_us", or_none(sum.cpu_limit, quota)),
        (
            "memory",
            "memory.limit_in_bytes",
            or_none(sum.memory_limit, sum.memory_limit),
        ),
    ]
}

fn limits_v2(sum: PodResources) -> Vec<ControlWrite> {
    let or_max = |limit: i64, value: i64| {
        if limit > 0 {
            value.to_string()
        } else {
            "max".into()
        }
    };
    let quota = or_max(sum.cpu_limit, resources::cpu_quota(sum.cpu_limit));
    vec![
        weight(true, sum.cpu_request),
        ("cpu", "cpu.max", format!("{quota} {CPU_PERIOD_US}")),
        (
            "memory",
            "memory.max",
            or_max(sum.memory_limit, sum.memory_limit),
        ),
    ]
}

fn remove_tree(directory: &Path) {
    let Ok(entries) = std::fs::read_dir(directory) else {
        return;
    };
    for entry in entries
        .flatten()
        .filter(|e| e.file_type().is_ok_and(|t| t.is_dir()))
    {
        remove_tree(&entry.path());
    }
    if let Err(error) = std::fs::remove_dir(directory) {
        tracing::debug!(%error, path = %directory.display(), "failed to remove a pod's cgroup");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parents_by_class_and_driver() {
        assert_eq!(
            pod_parent(QosClass::Guaranteed, "a-b", Driver::Cgroupfs),
            "/kubepods/poda-b"
        );
        assert_eq!(
            pod_parent(QosClass::BestEffort, "a-b", Driver::Cgroupfs),
            "/kubepods/besteffort/poda-b"
        );
        assert_eq!(
            pod_parent(QosClass::Burstable, "a-b", Driver::Systemd),
            "kubepods-burstable-poda_b.slice"
        );
    }

    /// Both kinds of trees, as plain directories.
    #[test]
    fn who_asks_for_nothing_gets_what_is_left() {
        for (unified, file, expect) in [
            (false, "cpu/{}/cpu.shares", ["2048", "512", "2", "512"]),
            (true, "{}/cpu.weight", ["79", "20", "1", "20"]),
        ] {
            let root = tempfile::tempdir().expect("a directory");
            let cgroups = Cgroups {
                root: root.path().into(),
                unified,
                driver: Driver::Cgroupfs,
            };
            let pod = |uid: &str, resources: serde_json::Value| -> Pod {
                let containers = serde_json::json!([{"name": "c", "resources": resources}]);
                let pod = serde_json::json!({"metadata": {"uid": uid}, "spec": {"containers": containers}});
                serde_json::from_value(pod).expect("a pod")
            };
            cgroups.create_pod(&pod("a", serde_json::json!({"requests": {"cpu": "500m"}})));
            cgroups.create_pod(&pod("b", serde_json::json!({})));
            cgroups.update_qos_cgroups(2000, 500);
            let groups = [
                "kubepods",
                "kubepods/burstable",
                "kubepods/besteffort",
                "kubepods/burstable/poda",
            ];
            let read = |group: &str| {
                let path = root.path().join(file.replace("{}", group));
                std::fs::read_to_string(path).expect("a weight")
            };
            assert_eq!(groups.map(read), expect);
        }
    }
}
