//! Masters of different versions: what they may write, and which steps are refused.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Machine, Network, binary, contains, eventually, released, run, token, xebec};

const PATIENCE: Duration = Duration::from_secs(60);
const DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  names: {plural: widgets, kind: Widget}
  scope: Cluster
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";
const CREATE: &str = "create --raw /apis/example.com/v1/widgets -f -";
const WIDGET: &str =
    r#"{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"generateName": "w"}}"#;

#[test]
fn custom_resources_are_written_only_while_every_master_can_read_them() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released(&directory)? else {
        eprintln!("skipped: no released binary lies beside the project");
        return Ok(());
    };
    let network = Network::new()?;
    let mut flags = vec!["--disable-agent".to_owned()];
    let mut first = Machine::start(network.host(11)?, "server", "first", &flags)?;
    let kubectl = first.kubectl()?;
    kubectl.run_with("apply -f -", DEFINITION)?;
    let written = || {
        eventually("it is written", PATIENCE, || {
            kubectl.run_with(CREATE, WIDGET)
        })
    };
    let refused = || {
        eventually("it is refused", PATIENCE, || {
            contains(&kubectl.fail(CREATE, WIDGET)?, "second runs 0.1.0")
        })
    };
    written()?;
    let secret = token(&first.kubeconfig(), &["create", "--role=server"])?;
    flags.extend([
        format!("--join=https://{}:6443", first.host.address),
        format!("--token={}", secret.trim()),
    ]);
    let mut second =
        Machine::start_program(old.clone(), network.host(12)?, "server", "second", &flags)?;
    refused()?;
    eventually("both are healthy", PATIENCE, || {
        contains(&xebec(&first.kubeconfig(), &["status"])?, "0.1.0")
    })?;
    second.upgrade(binary()?)?;
    written()?;
    second.upgrade(old)?;
    refused()?;
    eventually("it is removed", PATIENCE, || {
        xebec(&first.kubeconfig(), &["member", "remove", "second"])
    })?;
    written().map(drop)
}

#[test]
fn data_of_a_distant_version_are_left_alone() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = directory.path().join("server");
    std::fs::create_dir(&server)?;
    std::fs::write(server.join("version"), "0.99.1\n")?;
    let mut command = Command::new(binary()?);
    command.args([
        "server",
        "--disable-agent",
        "--bind-address=127.0.0.1",
        "--data-dir",
    ]);
    contains(
        &run(command.arg(directory.path()), "")?.stderr,
        "go to 0.98 first",
    )?;
    ensure!(std::fs::read_dir(server)?.count() == 1);
    Ok(())
}
