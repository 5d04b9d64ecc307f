//! The settings that device plugins and DRA drivers add to a container so that it can use its devices. This module does no I/O.
//!
//! Upstream: `pkg/kubelet/cm/devicemanager/pod_devices.go`.

use std::collections::BTreeMap;

use k8s_cri::v1 as cri;
use serde::{Deserialize, Serialize};
use xebec_proto::deviceplugin::ContainerAllocateResponse;

/// The settings that plugins and drivers add to a container. Where two plugins name the same variable, path or annotation, the first wins;
/// the container's own spec wins over both.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RunOptions {
    envs: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
    /// The mounts to add, keyed by their path in the container.
    mounts: BTreeMap<String, Mount>,
    /// The device nodes to add, keyed by their path in the container.
    device_nodes: BTreeMap<String, DeviceNode>,
    pub(super) cdi_devices: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Mount {
    host_path: String,
    read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct DeviceNode {
    host_path: String,
    permissions: String,
}

/// The error that the runtime lacks CDI support. It would ignore the devices, and the container would start without them.
#[derive(Debug, thiserror::Error)]
#[error("cannot inject the CDI devices {devices}: containerd {version} {cause}")]
pub struct NoCdi {
    devices: String,
    version: String,
    cause: &'static str,
}

impl From<ContainerAllocateResponse> for RunOptions {
    fn from(response: ContainerAllocateResponse) -> Self {
        let mut options =
            RunOptions { envs: response.envs, annotations: response.annotations, ..RunOptions::default() };
        for mount in response.mounts {
            options
                .mounts
                .entry(mount.container_path)
                .or_insert(Mount { host_path: mount.host_path, read_only: mount.read_only });
        }
        for device in response.devices {
            let entry = options.device_nodes.entry(device.container_path);
            entry.or_insert(DeviceNode { host_path: device.host_path, permissions: device.permissions });
        }
        options.add_cdi_devices(response.cdi_devices.into_iter().map(|device| device.name));
        options
    }
}

impl RunOptions {
    pub(super) fn merge(&mut self, other: RunOptions) {
        fn add<T>(to: &mut BTreeMap<String, T>, from: BTreeMap<String, T>) {
            for (key, value) in from {
                to.entry(key).or_insert(value);
            }
        }
        add(&mut self.envs, other.envs);
        add(&mut self.annotations, other.annotations);
        add(&mut self.mounts, other.mounts);
        add(&mut self.device_nodes, other.device_nodes);
        self.add_cdi_devices(other.cdi_devices);
    }

    pub(super) fn add_cdi_devices(&mut self, names: impl IntoIterator<Item = String>) {
        for name in names {
            if !self.cdi_devices.contains(&name) {
                self.cdi_devices.push(name);
            }
        }
    }

    /// Returns an error if the container needs CDI devices and the runtime does not support them. CRI has no feature flag for CDI, so
    /// runtimes other than containerd are assumed to have it.
    pub(super) fn check_cdi(&self, version: &cri::VersionResponse, status: &cri::StatusResponse) -> Result<(), NoCdi> {
        let number = version.runtime_version.trim_start_matches('v');
        let mut parts = number.split('.').map(|part| part.parse::<u32>().ok());
        let is_old = matches!((parts.next().flatten(), parts.next().flatten()), (Some(1), Some(..7)));
        let config = status.info.get("config");
        let config = config.and_then(|text| serde_json::from_str::<serde_json::Value>(text).ok());
        let is_off = config.is_some_and(|config| config["enableCDI"] == false);
        let cause = match (version.runtime_name.as_str(), is_old, is_off) {
            ("containerd", true, _) => "has no CDI; install containerd 1.7 or later",
            ("containerd", _, true) => "has CDI turned off; set enable_cdi in its configuration",
            _ => return Ok(()),
        };
        Err(NoCdi { devices: self.cdi_devices.join(", "), version: number.into(), cause })
    }

    /// Inserts the devices' environment variables into `environment` before the container's own variables, so that the container's command
    /// can refer to them. A variable that the container sets itself is not inserted.
    pub fn add_environment(&self, environment: &mut Vec<(String, String)>) {
        let mut added = self.envs.clone();
        added.retain(|name, _| environment.iter().all(|(own, _)| own != name));
        environment.splice(..0, added);
    }

    /// Adds the mounts, annotations and other settings for a container's devices to its CRI configuration. The environment variables are
    /// not added here.
    pub fn apply(self, config: &mut cri::ContainerConfig) {
        for (key, value) in self.annotations {
            config.annotations.entry(key).or_insert(value);
        }
        for (container_path, mount) in self.mounts {
            let is_taken = |own: &cri::Mount| own.container_path == container_path;
            if !config.mounts.iter().any(is_taken) {
                config.mounts.push(cri::Mount {
                    container_path,
                    host_path: mount.host_path,
                    readonly: mount.read_only,
                    ..Default::default()
                });
            }
        }
        for (container_path, node) in self.device_nodes {
            let is_taken = |own: &cri::Device| own.container_path == container_path;
            if !config.devices.iter().any(is_taken) {
                config.devices.push(cri::Device {
                    container_path,
                    host_path: node.host_path,
                    permissions: node.permissions,
                });
            }
        }
        let cdi_devices = self.cdi_devices.into_iter();
        config.cdi_devices = cdi_devices.map(|name| cri::CdiDevice { name }).collect();
    }
}

#[cfg(test)]
mod tests {
    use xebec_proto::deviceplugin as pb;

    use super::*;

    fn response(plugin: &str) -> RunOptions {
        let pairs = ["shared", "own"].map(|key| (key.to_string(), plugin.to_string()));
        RunOptions::from(ContainerAllocateResponse {
            envs: pairs.clone().into(),
            annotations: pairs.into(),
            mounts: vec![pb::Mount { container_path: "/lib".into(), host_path: plugin.into(), read_only: true }],
            devices: vec![pb::DeviceSpec {
                container_path: format!("/dev/{plugin}"),
                host_path: "/dev/null".into(),
                permissions: "rw".into(),
            }],
            cdi_devices: vec![pb::CdiDevice { name: "example.com/gpu=0".into() }],
        })
    }

    #[test]
    fn container_spec_overrides_device_plugin_settings_and_the_first_plugin_overrides_the_rest() {
        let mut options = response("a");
        options.merge(response("b"));
        let pair = |key: &str, value: &str| (key.to_string(), value.to_string());
        let mut environment = vec![pair("own", "spec")];
        options.add_environment(&mut environment);
        assert_eq!(environment, [pair("shared", "a"), pair("own", "spec")]);
        let mut config = cri::ContainerConfig { annotations: [pair("own", "spec")].into(), ..Default::default() };
        options.apply(&mut config);
        assert_eq!(config.annotations, environment.into_iter().collect());
        let mounts: Vec<_> = config.mounts.iter().map(|m| &m.host_path).collect();
        assert_eq!(mounts, ["a"]);
        assert_eq!((config.devices.len(), config.cdi_devices.len()), (2, 1));
    }

    #[test]
    fn container_with_cdi_devices_fails_if_the_runtime_does_not_support_cdi() {
        let check = |name: &str, version: &str, config: &str| {
            let version = cri::VersionResponse {
                runtime_name: name.into(),
                runtime_version: version.into(),
                ..Default::default()
            };
            let status = cri::StatusResponse { info: [("config".into(), config.into())].into(), ..Default::default() };
            let checked = response("a").check_cdi(&version, &status);
            checked.map_or_else(|error| error.to_string(), |()| String::new())
        };
        assert_eq!(
            check("containerd", "1.6.20~ds1", "{}"),
            "cannot inject the CDI devices example.com/gpu=0: containerd 1.6.20~ds1 has no CDI; install containerd 1.7 or later"
        );
        assert!(check("containerd", "v1.7.2", r#"{"enableCDI":false}"#).contains("enable_cdi"));
        assert_eq!(check("containerd", "v1.7.2", r#"{"enableCDI":true}"#), "");
        assert_eq!(check("containerd", "2.2.0", "{}"), "");
        assert_eq!(check("cri-o", "1.3.0", ""), "");
    }
}
