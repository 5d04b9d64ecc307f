//! The built-in driver for NFS volumes, both PersistentVolumes and volumes that a pod defines inline. It mounts the server's directory
//! separately for each pod that uses it.
//!
//! Upstream: `pkg/volume/nfs`.

use std::path::Path;
use std::time::Duration;

use dyn_async::dyn_async;
use node_core::mounts;
use node_core::path_calls::on_own_thread;
use tonic::Status;

use super::driver::{AccessType, Capabilities, Driver, NodeInfo, Result, Target, Usage, VolumeUse};
use super::exec::{blocking, command, complaint, output_or_kill, text};
use super::usage::fs_usage;

/// The helper program that `mount` uses for NFS.
const HELPER: &str = "mount.nfs";
/// The timeout for mounting an NFS volume, the same as for the kubelet's mounts.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);

/// The driver of NFS volumes. A volume's context has its `server` and `path`.
pub(super) struct Nfs;

#[dyn_async]
impl Driver for Nfs {
    async fn info(&self) -> Result<NodeInfo> {
        Ok(NodeInfo::default())
    }

    async fn capabilities(&self) -> Result<Capabilities> {
        Ok(Capabilities { usage: true, ..Capabilities::default() })
    }

    async fn stage(&self, _: &VolumeUse, _: &Path) -> Result<()> {
        Ok(())
    }

    async fn unstage(&self, _: &str, _: &Path) -> Result<()> {
        Ok(())
    }

    async fn publish(&self, volume: &VolumeUse, target: &Target) -> Result<()> {
        let AccessType::Mount { flags, .. } = &volume.access_type else {
            return Err(Status::invalid_argument("NFS has no block devices"));
        };
        if mounts::at(&target.path)?.is_some() {
            return Ok(());
        }
        // `mount` itself would not say what is missing.
        command(HELPER, &[])?;
        let path = target.path.clone();
        blocking(move || {
            std::fs::create_dir_all(&path).map_err(|error| Status::internal(format!("{}: {error}", path.display())))
        })
        .await?;
        let source = source(volume)?;
        let options = options(flags, target.read_only);
        let mut arguments = vec!["-t", "nfs"];
        if !options.is_empty() {
            arguments.extend(["-o", &options]);
        }
        arguments.extend([source.as_str(), text(&target.path)?]);
        let mounted = mount(&arguments).await;
        if mounted.is_err() {
            let path = target.path.clone();
            let _ = on_own_thread(move || std::fs::remove_dir(path)).await;
        }
        mounted
    }

    async fn unpublish(&self, _: &str, path: &Path) -> Result<()> {
        let path = path.to_path_buf();
        blocking(move || mounts::cleanup_mount_point(&path).map_err(Status::from)).await
    }

    async fn expand(&self, _: &VolumeUse, _: &Target, _: i64) -> Result<i64> {
        Ok(0)
    }

    async fn usage(&self, _: &str, target: &Target) -> Result<Usage> {
        let path = target.path.clone();
        blocking(move || fs_usage(&path)).await
    }
}

fn source(volume: &VolumeUse) -> Result<String> {
    let get = |name: &str| {
        let value = volume.context.get(name).filter(|text| !text.is_empty());
        value.ok_or_else(|| Status::invalid_argument(format!("an NFS volume needs a {name}")))
    };
    let (server, path) = (get("server")?, get("path")?);
    // To `mount` that is an option, and pods name servers.
    if server.starts_with('-') {
        let message = format!("{server:?} is not a valid NFS server name");
        return Err(Status::invalid_argument(message));
    }
    // As `mount` wants an address of IPv6.
    let is_bare = server.contains(':') && !server.starts_with('[');
    Ok(if is_bare { format!("[{server}]:{path}") } else { format!("{server}:{path}") })
}

fn options(flags: &[String], read_only: bool) -> String {
    let own = read_only.then(|| "ro".to_string());
    let all: Vec<String> = own.into_iter().chain(flags.iter().cloned()).collect();
    all.join(",")
}

/// Runs `mount` asynchronously with a timeout, so that an NFS server that does not respond blocks no thread.
async fn mount(arguments: &[&str]) -> Result<()> {
    let output = tokio::time::timeout(MOUNT_TIMEOUT, output_or_kill(command("mount", arguments)?)).await;
    let output = output
        .map_err(|_| Status::deadline_exceeded("the NFS server did not respond in time"))?
        .map_err(|error| Status::internal(format!("mount: {error}")))?;
    if output.status.success() {
        Ok(())
    } else {
        let message = String::from_utf8_lossy(&output.stderr);
        let ended = output.status.to_string();
        Err(Status::internal(complaint("mount", &ended, &message)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::{AccessMode, Context};

    fn volume(context: &[(&str, &str)]) -> VolumeUse {
        let text = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
        VolumeUse {
            handle: "v".into(),
            access_type: AccessType::Block,
            mode: AccessMode::ReadWriteMany,
            context: context.iter().map(text).collect(),
            publish_context: Context::new(),
            secrets: Context::new(),
        }
    }

    #[test]
    fn nfs_source_is_formatted_as_mount_expects() {
        let check = |server: &str, expect: &str| {
            let volume = volume(&[("server", server), ("path", "/data")]);
            assert_eq!(source(&volume).expect("a source"), expect);
        };
        check("nfs.example", "nfs.example:/data");
        check("10.0.0.1", "10.0.0.1:/data");
        check("fd00::1", "[fd00::1]:/data");
        check("[fd00::1]", "[fd00::1]:/data");
        let refused = source(&volume(&[("server", "a")])).expect_err("no path");
        assert_eq!(refused.message(), "an NFS volume needs a path");
        let option = volume(&[("server", "-Tfstab"), ("path", "/data")]);
        source(&option).expect_err("an option of mount");
    }

    #[test]
    fn nfs_mount_options_keep_their_order() {
        let flags = ["nfsvers=4.1".to_string(), "hard".to_string()];
        assert_eq!(options(&flags, true), "ro,nfsvers=4.1,hard");
        assert_eq!(options(&[], false), "");
    }
}
