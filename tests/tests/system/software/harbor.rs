//! Tests the sample operator for the custom resource `Harbor`. As a user would, the test installs it with a Helm chart, and then upgrades,
//! rolls back and removes the release.

use std::process::Command;

use anyhow::{Result, ensure};
use tests::{Kubectl, contains, eventually, python_clients, repository, run};

use super::{WAIT_TIMEOUT, programs};

const BIG: &str =
    r#"{"apiVersion": "sea.example/v1", "kind": "Harbor", "metadata": {"name": "big"}, "spec": {"berths": 15}}"#;
const REFUSED: &str = "admission webhook \"berths.sea.example\" denied the request: a harbor has at most 10 berths";

/// Runs `helm` with `arguments` against the cluster of `kubectl`, with empty Helm cache and configuration directories, and returns its
/// output.
fn release(kubectl: &Kubectl, arguments: &[&str]) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(format!("{}/bin/helm", programs()?.1));
    command
        .env("KUBECONFIG", kubectl.kubeconfig())
        .env("HELM_CACHE_HOME", directory.path())
        .env("HELM_CONFIG_HOME", directory.path())
        .env("HELM_DATA_HOME", directory.path())
        .args(arguments);
    run(&mut command, "")?.ok()
}

fn chart() -> String {
    let chart = repository().join("tests/tests/system/software/harbor");
    chart.display().to_string()
}

fn free(kubectl: &Kubectl, harbor: &str, berths: &str) -> Result<()> {
    eventually("free berths are counted", WAIT_TIMEOUT, || {
        let free = kubectl.run(&format!("get harbor {harbor} -o jsonpath={{.status.free}}"))?;
        ensure!(free == berths, "{harbor}: {free}");
        Ok(())
    })
}

/// Installs the test Helm chart `harbor`, and checks that its CRD, its pre-install and post-install hooks, its webhook and its operator
/// work.
pub fn works(kubectl: &Kubectl) -> Result<()> {
    let packages = python_clients("kopf")?;
    let values = format!("python={},packages={}", programs()?.0, packages.display());
    let printed = release(kubectl, &["install", "harbor", &chart(), "--set", &values, "--wait"])?;
    contains(&printed, "STATUS: deployed")?;
    free(kubectl, "home", "2")?;
    let table = kubectl.run("get sea")?;
    contains(&table, "NAME   BERTHS   FREE")?;
    contains(&kubectl.run("get configmap home-register -o yaml")?, "xebec")?;
    contains(&kubectl.fail("create -f -", BIG)?, REFUSED)?;
    let full = BIG.replace("15", "1, \"ships\": [\"a\", \"b\"]");
    contains(&kubectl.fail("create -f -", &full)?, "more ships than berths")
}

/// Checks that the test chart's Helm release can be upgraded, rolled back and uninstalled.
pub fn goes_on(kubectl: &Kubectl) -> Result<()> {
    let more = ["--reuse-values", "--set", "most=20", "--wait"];
    release(kubectl, &[&["upgrade", "harbor", &chart()], &more[..]].concat())?;
    kubectl.run_with("create -f -", BIG)?;
    free(kubectl, "big", "15")?;
    kubectl.run("delete harbor big --timeout=60s")?;

    release(kubectl, &["rollback", "harbor", "1", "--wait"])?;
    contains(&kubectl.fail("create -f -", BIG)?, REFUSED)?;
    let history = release(kubectl, &["history", "harbor"])?;
    contains(&history, "Rollback to 1")?;

    // The operator lets no harbor go while ships are in it.
    kubectl.run("delete harbor home --wait=false")?;
    contains(&kubectl.run("get harbor home -o yaml")?, "finalizers:")?;
    kubectl.run("patch harbor home --type=merge --patch={\"spec\":{\"ships\":[]}}")?;
    kubectl.run("wait --for=delete harbor/home --timeout=60s")?;

    release(kubectl, &["uninstall", "harbor", "--wait"])?;
    let left = kubectl.run("get deployment,service,secret,validatingwebhookconfiguration -o name")?;
    ensure!(!left.contains("harbor"), "{left}");
    // CRDs stay: their objects would go with them.
    kubectl.run("get crd harbors.sea.example").map(drop)
}
