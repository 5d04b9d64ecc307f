//! Image volumes (KEP-4639): the files of an image, read-only, in containers of a pod.
//!
//! Kubernetes leaves them to the runtime. containerd can mount them only since 2.1, but all its versions have a snapshot service beside
//! CRI. The agent requests a read-only view of the image, which holds the image's layers as long as it exists, and mounts it below the
//! pod's directory, at `image-volumes/VOLUME/SNAPSHOTTER/IMAGE`. These names are the only state: after a restart of the agent they say what
//! is mounted, and which views to remove when the pod is gone. Any other runtime mounts images itself.
//!
//! Upstream: `pkg/volume/image`.

mod mount;
mod snapshots;

use std::path::{Path, PathBuf};

use k8s_cri::v1 as cri;
use node_core::{mounts, removal};
use node_runtime::cri::Cri;
use serde_json::Value;

use super::{OperationError, blocking};

pub use mount::is_read_only_overlay;

/// The name of the only container runtime whose snapshots the agent can mount.
const CONTAINERD: &str = "containerd";
/// containerd's default snapshotter.
const DEFAULT_SNAPSHOTTER: &str = "overlayfs";
/// The directory in a pod's directory below which its image volumes are mounted.
const DIRECTORY: &str = "image-volumes";

/// The way in which an image volume is provided to containers.
#[derive(Debug, Clone, PartialEq)]
pub enum ImageSource {
    /// The agent has mounted the image on the node at this path.
    Mounted(PathBuf),
    /// The container runtime mounts the image volume itself, so the agent only passes it the image.
    Runtime(Box<cri::ImageSpec>),
}

/// An image that a pod mounts as a volume.
pub struct ImageVolume<'a> {
    pub pod_uid: &'a str,
    /// The volume's name in the pod.
    pub name: &'a str,
    pub image: &'a cri::Image,
    /// The image reference as it is written in the pod's spec.
    pub reference: &'a str,
    /// Whether the pod has its own user namespace. If so, the agent cannot mount the pod's image volumes and leaves that to the container
    /// runtime.
    pub own_users: bool,
}

/// Mounts and unmounts the container images that pods use as volumes.
pub struct ImageVolumes {
    pods_dir: PathBuf,
    cri: Cri,
    /// containerd's snapshotter, or `None` if the runtime is not containerd.
    snapshotter: Option<String>,
}

impl ImageVolumes {
    /// Creates the manager of image volumes for pods with a directory below `pods_dir`. `status` is the runtime's verbose status.
    pub fn new(pods_dir: &Path, cri: &Cri, runtime: &str, status: &cri::StatusResponse) -> ImageVolumes {
        let is_containerd = runtime == CONTAINERD;
        ImageVolumes {
            pods_dir: std::path::absolute(pods_dir).unwrap_or_else(|_| pods_dir.to_path_buf()),
            cri: cri.clone(),
            snapshotter: is_containerd.then(|| snapshotter(status)),
        }
    }

    /// Sets the name of the snapshotter that the agent's own containerd uses. It must be passed in, because containerd 2 does not report it
    /// in its status.
    pub fn with_snapshotter(mut self, own: Option<&str>) -> ImageVolumes {
        self.snapshotter = own.map(str::to_owned).or(self.snapshotter);
        self
    }

    /// Sets up an image volume from an image that is already on the node, and returns the source that containers mount.
    pub async fn set_up(&self, volume: &ImageVolume<'_>) -> Result<ImageSource, OperationError> {
        let snapshotter = self.snapshotter.as_ref().filter(|_| !volume.own_users);
        let Some(snapshotter) = snapshotter else {
            return Ok(ImageSource::Runtime(Box::new(cri::ImageSpec {
                image: volume.image.id.clone(),
                user_specified_image: volume.reference.into(),
                ..Default::default()
            })));
        };
        let id = volume.image.id.rsplit(':').next().unwrap_or_default();
        let pod = self.pods_dir.join(volume.pod_uid).join(DIRECTORY);
        let mount_point = pod.join(volume.name).join(snapshotter).join(id);
        let target = mount_point.clone();
        let mounted = blocking(move || {
            // The directory comes first and goes last: whatever there is of a view, it is found again.
            std::fs::create_dir_all(&target)?;
            Ok(mounts::is_mount_point(&target)?)
        });
        if !mounted.await? {
            let layers = self.top_layer(&volume.image.id).await?;
            let key = key(volume.pod_uid, volume.name, id);
            let channel = self.cri.channel();
            let view = snapshots::view(&channel, snapshotter, &key, &layers).await?;
            let target = mount_point.clone();
            blocking(move || Ok(mount::mount(&view, &target)?)).await?;
        }
        Ok(ImageSource::Mounted(mount_point))
    }

    /// Returns the name of the containerd snapshot that holds all layers of `image`.
    async fn top_layer(&self, image: &str) -> Result<String, OperationError> {
        let response = self.cri.image_details(image).await?;
        let details = response.info.get("info").map(String::as_str);
        let details: Value = serde_json::from_str(details.unwrap_or_default()).unwrap_or_default();
        let found = details["chainID"].as_str().map(str::to_string);
        found.ok_or_else(|| OperationError::NoImageLayers(image.into()))
    }

    /// Unmounts a pod's image volumes, and removes their read-only snapshot views from containerd.
    pub async fn tear_down(&self, pod_uid: &str) -> Result<(), OperationError> {
        let directory = self.pods_dir.join(pod_uid).join(DIRECTORY);
        let all = directory.clone();
        let views = blocking(move || {
            mounts::unmount_below(&all)?;
            Ok(views(&all))
        });
        for (volume, snapshotter, image) in views.await? {
            let key = key(pod_uid, &volume, &image);
            snapshots::remove(&self.cri.channel(), &snapshotter, &key).await?;
        }
        blocking(move || removal::remove_tree(&directory).map_err(Into::into)).await
    }
}

/// Returns the key of the snapshot view for a pod's image volume, which is unique on the node.
fn key(pod_uid: &str, volume: &str, image: &str) -> String {
    format!("{DIRECTORY}/{pod_uid}/{volume}/{image}")
}

/// Lists the read-only containerd snapshots that may exist for a pod's image volumes. Each is a tuple of volume name, snapshotter and
/// image, read from a path `VOLUME/SNAPSHOTTER/IMAGE` below `directory`.
fn views(directory: &Path) -> Vec<(String, String, String)> {
    let names = |directory: PathBuf| {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        entries.filter_map(|e| e.file_name().into_string().ok())
    };
    let mut found = Vec::new();
    for volume in names(directory.to_path_buf()) {
        for snapshotter in names(directory.join(&volume)) {
            let images = names(directory.join(&volume).join(&snapshotter));
            found.extend(images.map(|image| (volume.clone(), snapshotter.clone(), image)));
        }
    }
    found
}

/// Returns the snapshotter with which containerd unpacks images. Before 2.0, containerd reports it in CRI's status.
fn snapshotter(status: &cri::StatusResponse) -> String {
    let config = status.info.get("config").map(String::as_str);
    let config: Value = serde_json::from_str(config.unwrap_or_default()).unwrap_or_default();
    let named = config.pointer("/containerd/snapshotter");
    let named = named.and_then(Value::as_str).filter(|n| !n.is_empty());
    named.unwrap_or(DEFAULT_SNAPSHOTTER).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_volume_snapshots_left_by_a_killed_agent_are_found_from_their_directory_names() {
        let directory = tempfile::tempdir().expect("a directory");
        let at = directory.path();
        assert_eq!(views(&at.join("none")), []);
        std::fs::create_dir_all(at.join("model/overlayfs/aa")).expect("a directory");
        let expect = ("model".into(), "overlayfs".into(), "aa".into());
        assert_eq!(views(at), [expect]);
    }

    #[test]
    fn snapshotter_is_read_from_the_status_of_containerd() {
        let check = |config: Option<&str>, expect: &str| {
            let info = config.map(|c| ("config".to_string(), c.to_string()));
            let status = cri::StatusResponse { info: info.into_iter().collect(), ..Default::default() };
            assert_eq!(snapshotter(&status), expect);
        };
        check(None, "overlayfs");
        check(Some(r#"{"containerd": {"snapshotter": "native"}}"#), "native");
        check(Some(r#"{"containerd": {}}"#), "overlayfs");
    }
}
