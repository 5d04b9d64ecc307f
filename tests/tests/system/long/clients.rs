//! Clients that share no code with client-go use every kind of stream: exec, attach, copy, logs, port-forward and watch. Needs root.

use std::ffi::OsStr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Cluster, cache, eventually, python_clients, repository, run};

/// Starts a cluster with the pod of `pod.yaml`, runs `program` with `arguments` against it in the directory `clients/`, and checks that the
/// program succeeds. `libraries` names the directory of installed client libraries that the program uses.
fn passes(program: impl AsRef<OsStr>, libraries: &str, arguments: &str) -> Result<()> {
    let installed = cache().context("no home directory")?.join("clients");
    ensure!(installed.join(".installed").exists(), "run scripts/setup-clients.sh");
    let folder = repository().join("tests/tests/system/long/clients");
    let (cluster, home) = (Cluster::with_node()?, tempfile::tempdir()?);
    let (kubectl, pod) = (cluster.kubectl()?, std::fs::read_to_string(folder.join("pod.yaml"))?);
    eventually("the pod runs", Duration::from_secs(180), || {
        kubectl.run_with("apply -f -", &pod)?;
        kubectl.run("wait --for=condition=Ready pod/echo")
    })?;
    let mut command = Command::new(program);
    command
        .args(arguments.split(' '))
        .current_dir(folder)
        .env("HOME", home.path())
        .env("ANSIBLE_REMOTE_TMP", home.path())
        .env("LC_ALL", "C.UTF-8")
        .env("no_proxy", "*")
        .env("PYTHONPATH", std::env::join_paths([installed.join(libraries), repository().join("tests/testbed")])?)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("NODE_PATH", installed.join(libraries))
        .env("KUBECONFIG", cluster.kubeconfig());
    print!("{}", run(&mut command, "")?.ok()?);
    Ok(())
}

#[test]
fn kubernetes_python_client_works_against_the_cluster() -> Result<()> {
    passes("python3", "python", "python_client.py")?;
    passes("python3", "new-python", "python_client.py")
}

#[test]
fn kubernetes_javascript_client_works_against_the_cluster() -> Result<()> {
    // The client needs a newer Node.js than Debian has, and Playwright brings one.
    let node = python_clients("playwright")?.join("playwright/driver/node");
    passes(node, "node_modules", "javascript_client.mjs")
}

#[test]
fn ansible_playbook_succeeds_against_the_cluster() -> Result<()> {
    passes("python3", "python", "-m ansible playbook playbook.yaml")
}
