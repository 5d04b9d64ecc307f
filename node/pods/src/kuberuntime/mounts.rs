//! A container's mounts: its volumes, `/etc/hosts` and its termination log.
//!
//! Upstream: `pkg/kubelet/kubelet_pods.go`.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeDevice, VolumeMount};
use node_core::spec;
use node_volumes::{ImageSource, Mounted, bind_subpath, is_read_only_overlay};

use super::error::{RecursiveReadOnlyError, VolumeMountError};
use super::nested_mounts;
use crate::kuberuntime::container_config::termination_message_path;
use crate::kuberuntime::expand::expand;
use crate::kuberuntime::resolv;

/// A container's image volumes, by name.
pub(crate) type Images = BTreeMap<String, ImageSource>;

/// The inputs from which a container's mounts are built.
pub(crate) struct Mounts<'a> {
    pub(crate) pod: &'a Pod,
    pub(crate) container: &'a Container,
    /// The pod's directory on the node.
    pub(crate) pod_dir: PathBuf,
    pub(crate) mounted: &'a Mounted,
    /// The images that the container mounts as image volumes.
    pub(crate) images: &'a Images,
    pub(crate) environment: &'a [(String, String)],
    pub(crate) pod_ips: &'a [String],
    pub(crate) cluster_domain: &'a str,
    pub(crate) restart_count: u32,
    /// Whether the runtime supports recursive read-only mounts.
    pub(crate) recursive_read_only: bool,
    /// The pod's user namespace, whose id mappings also apply to its mounts.
    pub(crate) users: &'a cri::UserNamespace,
}

/// Returns whether the mount and all mounts below it must be read-only (KEP-3857). `features` says whether the runtime supports recursive
/// read-only mounts.
pub(crate) fn is_recursive_read_only(mount: &VolumeMount, features: bool) -> Result<bool, RecursiveReadOnlyError> {
    let mode = mount.recursive_read_only.as_deref().unwrap_or("Disabled");
    let volume = || mount.name.clone();
    let propagation = mount.mount_propagation.as_deref().unwrap_or("None");
    match mode {
        "Disabled" => Ok(false),
        _ if mount.read_only != Some(true) => Err(RecursiveReadOnlyError::NotReadOnly(volume())),
        _ if propagation != "None" => {
            Err(RecursiveReadOnlyError::Propagation { volume: volume(), propagation: propagation.into() })
        }
        "IfPossible" => Ok(features),
        "Enabled" if features => Ok(true),
        "Enabled" => Err(RecursiveReadOnlyError::Unsupported(volume())),
        mode => Err(RecursiveReadOnlyError::UnknownMode(mode.into())),
    }
}

/// Returns whether a volume's content comes from the API, and is not written by containers.
fn is_content(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

fn container_path(mount: &VolumeMount) -> String {
    let path = &mount.mount_path;
    let slash = if path.starts_with('/') { "" } else { "/" };
    format!("{slash}{path}")
}

/// Builds the CRI mount for an image volume that the runtime itself mounts.
fn by_runtime(
    mount: &VolumeMount,
    image: &cri::ImageSpec,
    subpath: Option<String>,
) -> Result<cri::Mount, VolumeMountError> {
    if let Some(subpath) = subpath {
        let volume = mount.name.clone();
        return Err(VolumeMountError::ImageSubPath { subpath, volume });
    }
    Ok(cri::Mount {
        container_path: container_path(mount),
        image: Some(image.clone()),
        readonly: true,
        ..Default::default()
    })
}

/// Returns the CRI devices for the raw block volumes in the container's `volumeDevices`.
pub(crate) fn devices(container: &Container, mounted: &Mounted) -> Result<Vec<cri::Device>, VolumeMountError> {
    let all = container.volume_devices.iter().flatten();
    let device = |volume_device: &VolumeDevice| {
        let (name, path) = (&volume_device.name, &volume_device.device_path);
        if !path.starts_with('/') {
            return Err(VolumeMountError::RelativeDevicePath(path.clone()));
        }
        let found = mounted.paths.get(name);
        let found = found.filter(|_| mounted.devices.contains(name));
        let found = found.ok_or_else(|| VolumeMountError::DeviceNotFound {
            volume: name.clone(),
            container: container.name.clone(),
        })?;
        let is_read_only = mounted.read_only.contains(name);
        Ok(cri::Device {
            container_path: path.clone(),
            host_path: found.display().to_string(),
            permissions: if is_read_only { "r" } else { "mrw" }.into(),
        })
    };
    all.map(device).collect()
}

impl Mounts<'_> {
    /// Prepares all of the container's mounts, in order. It does blocking disk I/O, so do not call it on an async runtime thread.
    pub(crate) fn prepare(&self) -> Result<Vec<cri::Mount>, VolumeMountError> {
        let mut mounts = Vec::new();
        for (index, mount) in self.container.volume_mounts.iter().flatten().enumerate() {
            mounts.push(self.volume(index, mount)?);
        }
        self.make_nested_mount_points(&mounts)?;
        let own_hosts = mounts.iter().any(|m| m.container_path == "/etc/hosts");
        if !own_hosts {
            mounts.push(self.hosts()?);
        }
        mounts.push(self.termination_log()?);
        for mount in &mut mounts {
            mount.uid_mappings.clone_from(&self.users.uids);
            mount.gid_mappings.clone_from(&self.users.gids);
        }
        Ok(mounts)
    }

    /// Creates the mount points for mounts that are nested inside ConfigMap, Secret, downward API or projected volumes. `mounts` has the
    /// CRI mount for each of the container's `volumeMounts`, in the same order.
    fn make_nested_mount_points(&self, mounts: &[cri::Mount]) -> Result<(), VolumeMountError> {
        let volumes = spec::volumes(self.pod);
        for (volume_mount, outer) in self.container.volume_mounts.iter().flatten().zip(mounts) {
            let name = &volume_mount.name;
            if volumes.iter().any(|v| v.name == *name && is_content(v)) {
                nested_mounts::make_mount_points(outer, mounts)
                    .map_err(|source| VolumeMountError::NestedMountPoints { volume: name.clone(), source })?;
            }
        }
        Ok(())
    }

    fn volume(&self, index: usize, mount: &VolumeMount) -> Result<cri::Mount, VolumeMountError> {
        let subpath = self.subpath(mount)?;
        let mut path = match self.images.get(&mount.name) {
            Some(ImageSource::Mounted(path)) => path,
            Some(ImageSource::Runtime(image)) => return by_runtime(mount, image, subpath),
            None => {
                let volume = self.mounted.paths.get(&mount.name);
                volume.ok_or_else(|| VolumeMountError::NotMounted(mount.name.clone()))?
            }
        }
        .clone();
        if let Some(subpath) = subpath {
            path = self.bind_subpath(index, &mount.name, &path, &subpath)?;
        }
        let propagation = match mount.mount_propagation.as_deref() {
            Some("HostToContainer") => cri::MountPropagation::PropagationHostToContainer,
            Some("Bidirectional") => cri::MountPropagation::PropagationBidirectional,
            _ => cri::MountPropagation::PropagationPrivate,
        };
        let recursive = is_recursive_read_only(mount, self.recursive_read_only)?;
        let volume_spec = spec::volumes(self.pod).iter().find(|v| v.name == mount.name);
        let readonly = match volume_spec {
            // A flag would replace those that an image is mounted with, `noexec` among them.
            Some(v) if v.image.is_some() => recursive || !is_read_only_overlay(&path),
            volume_spec => {
                mount.read_only == Some(true)
                    || volume_spec.is_some_and(is_content)
                    || self.mounted.read_only.contains(&mount.name)
            }
        };
        Ok(cri::Mount {
            container_path: container_path(mount),
            host_path: path.display().to_string(),
            readonly,
            recursive_read_only: recursive,
            selinux_relabel: volume_spec.is_some_and(|v| v.image.is_none())
                && !self.mounted.keep_labels.contains(&mount.name),
            propagation: propagation.into(),
            ..Default::default()
        })
    }

    /// Returns the path at which a subPath is bind-mounted. As in the kubelet, the directory of a claim's subPaths is named after its
    /// PersistentVolume.
    fn subpath_target(&self, index: usize, volume: &str) -> PathBuf {
        let persistent = self.mounted.persistent_volumes.get(volume);
        let name = persistent.map_or(volume, String::as_str);
        let container = &self.container.name;
        let below = format!("volume-subpaths/{name}/{container}/{index}");
        self.pod_dir.join(below)
    }

    /// Bind-mounts a subPath of a volume and returns the mount point. The cause of a failure appears only in the node's log, because it
    /// could tell the pod's owner about the host's files.
    fn bind_subpath(
        &self,
        index: usize,
        volume: &str,
        path: &Path,
        subpath: &str,
    ) -> Result<PathBuf, VolumeMountError> {
        bind_subpath(path, subpath, &self.subpath_target(index, volume)).map_err(|error| {
            let (pod, container) = (spec::format_pod(self.pod), self.container.name.clone());
            tracing::warn!(%error, pod, container, volume, "failed to prepare a subPath");
            let volume = volume.into();
            if path.join(subpath).exists() {
                VolumeMountError::SubPath { volume, container }
            } else {
                VolumeMountError::SubPathDirectory { volume, container }
            }
        })
    }

    fn subpath(&self, mount: &VolumeMount) -> Result<Option<String>, VolumeMountError> {
        let expression = mount.sub_path_expr.as_deref().filter(|e| !e.is_empty());
        let plain = mount.sub_path.clone().filter(|s| !s.is_empty());
        let subpath = match expression {
            Some(expression) => {
                let missing = std::cell::Cell::new(false);
                let lookup = |name: &str| {
                    let found = self.environment.iter().rev().find(|(n, _)| n == name).map(|(_, v)| v.clone());
                    // An empty value would give the container the whole volume.
                    missing.set(missing.get() || found.as_ref().is_none_or(String::is_empty));
                    found
                };
                let expanded = expand(expression, lookup);
                if missing.get() {
                    return Err(VolumeMountError::SubPathExpr(expression.into()));
                }
                Some(expanded)
            }
            None => plain,
        };
        // An expanded path may hold a Secret's value.
        let quoted = |path| expression.map_or(path, str::to_owned);
        match subpath {
            Some(path) if path.starts_with('/') => Err(VolumeMountError::AbsoluteSubPath(quoted(path))),
            Some(path) if path.split('/').any(|p| p == "..") => Err(VolumeMountError::SubPathBacksteps(quoted(path))),
            other => Ok(other),
        }
    }

    fn hosts(&self) -> Result<cri::Mount, VolumeMountError> {
        let host = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
        let text = resolv::hosts_file(self.pod, self.pod_ips, &host, self.cluster_domain);
        let path = self.pod_dir.join("etc-hosts");
        write_if_changed(&path, &text, 0o644)
            .map_err(|source| VolumeMountError::Write { path: path.clone(), source })?;
        Ok(cri::Mount {
            container_path: "/etc/hosts".into(),
            selinux_relabel: true,
            host_path: path.display().to_string(),
            ..Default::default()
        })
    }

    fn termination_log(&self) -> Result<cri::Mount, VolumeMountError> {
        let path = termination_log_path(&self.pod_dir, &self.container.name, self.restart_count);
        // A left-over of a failed start must not speak for this one.
        let _ = std::fs::remove_file(&path);
        write_if_changed(&path, "", 0o666).map_err(|source| VolumeMountError::Write { path: path.clone(), source })?;
        Ok(cri::Mount {
            container_path: termination_message_path(self.container).to_string(),
            selinux_relabel: true,
            host_path: path.display().to_string(),
            ..Default::default()
        })
    }
}

pub(crate) fn termination_log_path(pod_dir: &Path, container: &str, restart_count: u32) -> PathBuf {
    pod_dir.join(format!("containers/{container}/termination-{restart_count}"))
}

fn write_if_changed(path: &Path, text: &str, mode: u32) -> std::io::Result<()> {
    if std::fs::read_to_string(path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    std::fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
    // Written in place: running containers have this very file mounted.
    std::fs::write(path, text)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
}

/// Creates a container's log directory, which the runtime expects to exist.
pub(crate) fn create_log_directory(pod: &Pod, container: &str) -> std::io::Result<()> {
    let directory = node_runtime::logs::log_directory(spec::namespace(pod), spec::name(pod), spec::uid(pod));
    std::fs::create_dir_all(Path::new(&directory).join(container))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn mount_is_recursively_read_only_only_if_it_asks_for_that_and_the_runtime_supports_it() {
        let check = |more: Value, features, expect: Result<bool, &str>| {
            let mut mount = json!({"name": "v", "mountPath": "/v"});
            mount.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
            let mount: VolumeMount = serde_json::from_value(mount).expect("a mount");
            let found = is_recursive_read_only(&mount, features).map_err(|e| e.to_string());
            let volume_device = "volume \"v\" requested recursive read-only mode, but it is not";
            let expect = expect.map_err(|why| format!("{volume_device} {why}"));
            assert_eq!(found, expect, "{more}");
        };
        let mode = |mode: &str| json!({"readOnly": true, "recursiveReadOnly": mode});
        check(json!({"readOnly": true}), true, Ok(false));
        check(mode("IfPossible"), true, Ok(true));
        check(mode("IfPossible"), false, Ok(false));
        check(mode("Enabled"), true, Ok(true));
        check(mode("Enabled"), false, Err("supported by the runtime"));
        check(json!({"recursiveReadOnly": "Enabled"}), true, Err("read-only"));
    }

    #[test]
    fn subpath_mounts_use_the_same_directories_and_error_message_as_the_kubelet() {
        let directory = tempfile::tempdir().expect("a directory");
        let mounts = Mounts {
            pod: &Pod::default(),
            container: &Container { name: "app".into(), ..Default::default() },
            pod_dir: directory.path().into(),
            mounted: &Mounted {
                persistent_volumes: [("data".to_owned(), "pv-1".to_owned())].into(),
                ..Default::default()
            },
            images: &Images::new(),
            environment: &[("SECRET".to_owned(), "/hunter2".to_owned())],
            pod_ips: &[],
            cluster_domain: "",
            restart_count: 0,
            recursive_read_only: false,
            users: &cri::UserNamespace::default(),
        };
        let expanding = VolumeMount { sub_path_expr: Some("$(SECRET)".into()), ..Default::default() };
        let refused = mounts.subpath(&expanding).expect_err("it is absolute").to_string();
        assert_eq!(refused, "error SubPath `$(SECRET)` must not be an absolute path");
        for (volume, below) in [("data", "pv-1/app/2"), ("config", "config/app/2")] {
            let expected = directory.path().join("volume-subpaths").join(below);
            assert_eq!(mounts.subpath_target(2, volume), expected);
        }
        let volume = directory.path().join("volume");
        std::fs::create_dir(&volume).expect("a directory");
        std::os::unix::fs::symlink(directory.path(), volume.join("out")).expect("a link");
        for (subpath, step) in [("out", "prepare subPath"), ("out/new", "create subPath directory")] {
            let failed = mounts.bind_subpath(0, "data", &volume, subpath);
            assert_eq!(
                failed.expect_err("it leaves the volume").to_string(),
                format!("failed to {step} for volumeMount \"data\" of container \"app\"")
            );
        }
    }
}
