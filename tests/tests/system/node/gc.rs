//! Garbage collection of images, with a real containerd on a small file system. Needs root.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use serde_json::json;
use tests::{Cluster, binary, contains, eventually, run};

const TIMEOUT: Duration = Duration::from_secs(240);
const REPOSITORY: &str = "registry.invalid/test";

fn shell(directory: &Path, script: &str) -> Result<String> {
    let mut command = Command::new("sh");
    run(command.current_dir(directory).args(["-ec", script]), "")?.ok()
}

fn ctr(cluster: &Cluster, arguments: &str) -> Result<String> {
    let mut command = Command::new(binary()?);
    command.args(["ctr", "--data-dir"]).arg(cluster.data_dir());
    run(command.args(arguments.split(' ')), "")?.ok()
}

/// Imports an image of 1 MiB. If `is_pulled` is set, the image also gets a name with its digest, as it would if it had been pulled from a
/// registry.
fn import(cluster: &Cluster, name: &str, is_pulled: bool) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let (directory, image) = (scratch.path(), format!("{REPOSITORY}/{name}"));
    shell(directory, "head -c 1M /dev/urandom >f; tar -cf layer.tar f")?;
    let hash = digest(&SHA256, &std::fs::read(directory.join("layer.tar"))?);
    let hash: Vec<String> = hash.as_ref().iter().map(|b| format!("{b:02x}")).collect();
    let hash = format!("sha256:{}", hash.concat());
    let architecture = match std::env::consts::ARCH {
        "aarch64" => "arm64",
        _ => "amd64",
    };
    let config = json!({"os": "linux", "architecture": architecture, "rootfs": {"type": "layers", "diff_ids": [hash]}});
    let manifest = json!([{"Config": "config.json", "RepoTags": [format!("{image}:1")], "Layers": ["layer.tar"]}]);
    std::fs::write(directory.join("config.json"), config.to_string())?;
    std::fs::write(directory.join("manifest.json"), manifest.to_string())?;
    shell(directory, "tar -cf image.tar *.json layer.tar")?;
    let archive = directory.join("image.tar");
    ctr(cluster, &format!("images import {}", archive.display()))?;
    if is_pulled {
        let listed = ctr(cluster, &format!("images list name=={image}:1"))?;
        let mut words = listed.split_whitespace();
        let digest = words.find(|word| word.starts_with("sha256:")).unwrap_or("");
        ctr(cluster, &format!("images tag {image}:1 {image}@{digest}"))?;
    }
    Ok(())
}

#[test]
fn image_gc_on_a_full_disk_removes_only_images_that_can_be_pulled_again() -> Result<()> {
    let mut cluster = Cluster::with_node_and(&["--minimum-image-ttl-duration=0s"])?;
    cluster.stop()?;
    let data_dir = cluster.data_dir().to_owned();
    let mut halt = Command::new(binary()?);
    run(halt.args(["halt", "--data-dir"]).arg(&data_dir), "")?.ok()?;
    let mount = "mount -t tmpfs -o size=200m tmpfs agent/containerd/root";
    shell(&data_dir, mount)?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    let kubectl = cluster.kubectl()?;

    // Its container is never created, so only the pod's spec names the image.
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "waiting"}, "spec": {
        "initContainers": [{"name": "wait", "image": "xebec-example:1", "command": ["sleep", "9999"]}],
        "containers": [{"name": "c", "image": format!("{REPOSITORY}/named:1")}]}});
    eventually("the pod is accepted", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))?;
    eventually("the init container runs", TIMEOUT, || {
        let path = "{.status.initContainerStatuses[0].state}";
        let state = kubectl.run(&format!("get pod waiting -o jsonpath={path}"))?;
        contains(&state, "running")
    })?;
    for (name, is_pulled) in [("unused", true), ("named", true), ("imported", false)] {
        import(&cluster, name, is_pulled)?;
    }
    // The node first ran on the machine's own disk, and has sent the same Event if that disk is nearly full.
    kubectl.run("delete events --field-selector reason=FreeDiskSpaceFailed")?;
    // The first round is at the start. A tenth stays free.
    cluster.stop()?;
    let fill = "cd agent/containerd/root; fallocate -l $(($(df --output=avail . | tail -1) - 20480))K filler";
    shell(&data_dir, fill)?;
    cluster.spawn()?;
    cluster.wait_ready()?;

    eventually("the node says that images were not enough", TIMEOUT, || {
        let events = kubectl.run("get events --field-selector reason=FreeDiskSpaceFailed")?;
        contains(&events, "Insufficient free disk space")
    })?;
    let images = ctr(&cluster, "images list -q")?;
    ensure!(!images.contains("/unused"), "{images}");
    for spared in ["/named:1", "/imported:1", "xebec-example:2", "/pause:"] {
        contains(&images, spared)?;
    }
    contains(&images, "xebec-example@sha256:")?;
    let deleted = "kubelet_image_garbage_collected_total{reason=\"space\"} 1";
    eventually("the metric counts it", TIMEOUT, || {
        let metrics = kubectl.run("get --raw /api/v1/nodes/node-1/proxy/metrics")?;
        contains(&metrics, deleted)
    })
}
