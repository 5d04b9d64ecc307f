//! Determines the node's cgroup driver, which is always the one that the container runtime uses. The agent's own containerd uses the
//! systemd driver on machines that run systemd. If pods that were started with another driver still run, it switches only after they have
//! ended (ADR 0074).

use std::path::Path;
use std::time::Duration;

use k8s_cri::v1 as cri;
use node_core::config::CgroupDriver;
use node_runtime::cri::Cri;
use serde_json::Value;
use tokio::time::Instant;

use super::tree::{Tree, subdirectories};
use super::{Cgroup, systemd};

/// How long to wait for the agent's own containerd to replace a running containerd that uses a different cgroup driver.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(200);
/// The directories below the agent's directory that have a folder for each pod. The second one is the path that Xebec's first release used.
const PODS_DIRS: [&str; 2] = ["kubelet/pods", "pods"];

/// The cgroup driver. With `Cgroupfs`, the agent and the runtime create cgroups themselves. With `Systemd`, systemd creates them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Driver {
    Cgroupfs,
    Systemd,
}

impl From<CgroupDriver> for Driver {
    fn from(setting: CgroupDriver) -> Driver {
        match setting {
            CgroupDriver::Cgroupfs => Driver::Cgroupfs,
            CgroupDriver::Systemd => Driver::Systemd,
        }
    }
}

impl Driver {
    pub(super) const ALL: [Driver; 2] = [Driver::Cgroupfs, Driver::Systemd];

    pub(super) fn other(self) -> Driver {
        match self {
            Driver::Cgroupfs => Driver::Systemd,
            Driver::Systemd => Driver::Cgroupfs,
        }
    }

    /// Chooses the cgroup driver for the containerd that the agent runs. The choice holds for one run of the agent.
    ///
    /// The driver is `wanted` if that is set. Otherwise it is `systemd` if systemd is running, and `cgroupfs` if not. If pods already run
    /// with the other driver, that driver is kept until the next boot.
    pub fn for_own_runtime(agent_dir: &Path, wanted: Option<CgroupDriver>) -> CgroupDriver {
        let wanted = match wanted {
            Some(setting) => setting.into(),
            None if systemd::is_running() => Driver::Systemd,
            None => Driver::Cgroupfs,
        };
        let driver = choose(&Tree::detect(), agent_dir, wanted);
        if driver != wanted {
            tracing::info!(
                ?driver,
                next = ?wanted,
                "keeping the cgroup driver of the running pods until the next boot"
            );
        }
        match driver {
            Driver::Cgroupfs => CgroupDriver::Cgroupfs,
            Driver::Systemd => CgroupDriver::Systemd,
        }
    }

    /// Asks the container runtime for its cgroup driver, and returns it.
    ///
    /// `expected` is the driver that the agent configures for its own containerd. If the runtime reports another one, this waits for a
    /// limited time, because that containerd may be about to be replaced. If the runtime reports no driver, the result is `expected`, or
    /// else `configured`, or else cgroupfs.
    pub(super) async fn in_use(runtime: &Cri, expected: Option<Driver>, configured: Option<Driver>) -> Driver {
        let deadline = Instant::now() + REPLACEMENT_TIMEOUT;
        loop {
            let is_late = Instant::now() >= deadline;
            match Driver::reported(runtime).await {
                Ok(Some(found)) if is_late || expected.is_none_or(|e| e == found) => {
                    if expected.or(configured).is_some_and(|wanted| wanted != found) {
                        tracing::warn!(driver = ?found, "using the runtime's cgroup driver instead of the configured one");
                    }
                    return found;
                }
                Ok(None) => break,
                Err(_) if is_late => break,
                _ => tokio::time::sleep(RETRY).await,
            }
        }
        expected.or(configured).unwrap_or(Driver::Cgroupfs)
    }

    /// Returns the cgroup driver that the runtime reports, if any. containerd before 2.0 shows it only in its configuration.
    pub(super) async fn reported(runtime: &Cri) -> Result<Option<Driver>, tonic::Status> {
        if let Ok(reply) = runtime.runtime_config().await
            && let Some(linux) = reply.linux
        {
            return Ok(Some(match linux.cgroup_driver() {
                cri::CgroupDriver::Systemd => Driver::Systemd,
                cri::CgroupDriver::Cgroupfs => Driver::Cgroupfs,
            }));
        }
        let status = runtime.status(true).await?;
        Ok(status.info.get("config").and_then(|text| of_containerd(text)))
    }
}

/// Returns the cgroup driver that the existing pods use, or `wanted` if no pod has a cgroup. The driver is detected from the pods' paths in
/// the kernel's cgroup tree, which last until a reboot.
fn choose(tree: &Tree, agent_dir: &Path, wanted: Driver) -> Driver {
    let folders = PODS_DIRS.map(|pods| subdirectories(&agent_dir.join(pods)));
    let uids = folders.into_iter().flatten();
    let uids = uids.filter_map(|folder| Some(folder.file_name()?.to_str()?.to_owned()));
    let cgroups: Vec<Cgroup> = uids.flat_map(|uid| Cgroup::candidates(&uid)).collect();
    let has_pods = |driver: &Driver| cgroups.iter().any(|c| tree.exists(&c.path(*driver)));
    let in_order = [wanted, wanted.other()];
    in_order.into_iter().find(has_pods).unwrap_or(wanted)
}

/// Reads the cgroup driver from containerd's configuration: that of the default runtime, or of runc if the default runtime has no such
/// option.
fn of_containerd(config: &str) -> Option<Driver> {
    let config: Value = serde_json::from_str(config).ok()?;
    let containerd = config.get("containerd")?;
    let names = [containerd["defaultRuntimeName"].as_str(), Some("runc")];
    let option = |name: &str| containerd["runtimes"][name]["options"]["SystemdCgroup"].as_bool();
    Some(match names.into_iter().flatten().find_map(option) {
        Some(true) => Driver::Systemd,
        _ => Driver::Cgroupfs,
    })
}

#[cfg(test)]
mod tests {
    use node_core::requirements::QosClass;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_cgroup_driver_of_running_pods_overrides_the_configured_one() {
        let (fs, sd) = (Driver::Cgroupfs, Driver::Systemd);
        let cases = [
            (vec![], sd, sd),
            (vec![("ours", fs)], sd, fs),
            (vec![("ours", sd)], fs, sd),
            (vec![("another-nodes", fs)], sd, sd),
            (vec![("ours", fs), ("second", sd)], sd, sd),
            (vec![("ours", fs), ("second", sd)], fs, fs),
        ];
        for (running, wanted, expected) in cases {
            let (root, agent) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            for uid in ["ours", "second"] {
                std::fs::create_dir_all(agent.path().join(PODS_DIRS[0]).join(uid)).unwrap();
            }
            let tree = Tree::at(root.path().into());
            for (uid, driver) in &running {
                let path = Cgroup::Pod(QosClass::Burstable, uid.to_string()).path(*driver);
                std::fs::create_dir_all(tree.directory("memory", &path)).unwrap();
            }
            assert_eq!(choose(&tree, agent.path(), wanted), expected, "{running:?}");
        }
    }

    #[test]
    fn cgroup_driver_of_containerd_1_x_is_read_from_the_options_of_its_default_runtime() {
        let found = |default: &str| {
            let runtimes = json!({
                "runc": {"options": {"SystemdCgroup": true}},
                "crun": {"options": {"SystemdCgroup": false}},
                "kata": {"options": null},
            });
            let config = json!({"containerd": {"defaultRuntimeName": default, "runtimes": runtimes}});
            of_containerd(&config.to_string())
        };
        assert_eq!(found("crun"), Some(Driver::Cgroupfs));
        assert_eq!(found("kata"), Some(Driver::Systemd));
        assert_eq!(of_containerd("{}"), None);
    }
}
