//! Tests of the ways in which an operator can extend the node's containerd: other runtimes, drop-in files, mirrors and credentials. They
//! need root.

mod handlers;
mod registries;
mod sharing;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, binary, cache, eventually, run};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the path of a program that the test setup has unpacked from a Debian package.
fn unpacked(name: &str) -> Result<PathBuf> {
    let program = cache().map(|cache| cache.join("runtime").join(name));
    let program = program.filter(|program| program.is_file());
    program.with_context(|| format!("no {name}: run scripts/setup-tests.sh"))
}

fn write_script(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, format!("#!/bin/sh\n{text}\n"))?;
    Ok(std::fs::set_permissions(path, PermissionsExt::from_mode(0o755))?)
}

/// Runs `xebec ctr` with these arguments, and returns its output.
fn ctr(cluster: &Cluster, arguments: &str) -> Result<String> {
    let mut command = Command::new(binary()?);
    command.args(["ctr", "--data-dir"]).arg(cluster.data_dir());
    run(command.args(arguments.split_whitespace()), "")?.ok()
}

/// Creates a pod with further fields in its spec.
fn create_pod(kubectl: &Kubectl, name: &str, image: &str, mut spec: Value) -> Result<()> {
    spec["containers"] = json!([{"name": "main", "image": image}]);
    spec["terminationGracePeriodSeconds"] = 0.into();
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    eventually("the pod is created", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()).map(drop))
}

/// Waits until the pod's container runs, and returns its id.
fn running(kubectl: &Kubectl, name: &str) -> Result<String> {
    eventually(&format!("{name} runs"), WAIT_TIMEOUT, || {
        let pod: Value = serde_json::from_str(&kubectl.run(&format!("get pod {name} -o json"))?)?;
        let status = &pod["status"]["containerStatuses"][0];
        if status["ready"] != true {
            anyhow::bail!("{}", kubectl.run(&format!("events --for pod/{name}"))?);
        }
        let id = status["containerID"].as_str().context("an id")?;
        Ok(id.trim_start_matches("containerd://").to_owned())
    })
}

/// Waits until the text that `get` returns satisfies `holds`.
fn until(what: &str, get: impl Fn() -> Result<String>, holds: impl Fn(&str) -> bool) -> Result<()> {
    eventually(what, WAIT_TIMEOUT, || {
        let text = get()?;
        ensure!(holds(&text), "{text}");
        Ok(())
    })
}

/// Returns the output of the agent's health checks, whether or not they pass.
fn health(kubectl: &Kubectl) -> Result<String> {
    let output = kubectl.try_run("get --raw /api/v1/nodes/node-1/proxy/healthz", "")?;
    Ok(output.stdout + &output.stderr)
}
