//! Tests an example operator for the custom resource `Fleet`, which installs its own CRD. Its source is in `tests/src/bin/fleet-operator`.

use anyhow::{Result, ensure};
use tests::{Kubectl, contains, eventually};

use super::WAIT_TIMEOUT;

const OPERATOR: &str = include_str!("fleet.yaml");

const HOME: &str = r#"
apiVersion: navy.example/v1
kind: Fleet
metadata: {name: home}
spec: {ships: 3}
"#;

/// The manifest of a `Fleet`, the test operator's custom resource, in the older API version `v1alpha1`.
const OLD: &str = r#"
apiVersion: navy.example/v1alpha1
kind: Fleet
metadata: {name: old}
spec: {size: 2, flagship: Santissima}
"#;

const CURSED: &str = r#"
apiVersion: navy.example/v1
kind: Fleet
metadata: {name: cursed}
spec: {ships: 1, flagship: Flying Dutchman}
"#;

fn roster(kubectl: &Kubectl, fleet: &str, ships: &str) -> Result<()> {
    eventually("the roster is kept", WAIT_TIMEOUT, || {
        let get = format!("get configmap {fleet}-roster -o jsonpath={{.data.ships}}");
        let found = kubectl.run(&get)?;
        ensure!(found == ships, "{fleet}: {found}");
        let status = kubectl.run(&format!("get fleet {fleet} -o jsonpath={{.status.ships}}"))?;
        ensure!(status == ships.split(' ').count().to_string(), "{status}");
        Ok(())
    })
}

pub fn works(kubectl: &Kubectl) -> Result<()> {
    let operator = OPERATOR.replace("$OPERATOR", env!("CARGO_BIN_EXE_fleet-operator"));
    kubectl.run_with("apply -f -", &operator)?;
    kubectl.run("rollout status deployment/fleet-operator --timeout=90s")?;
    // What it registers last.
    eventually("its webhooks are asked", WAIT_TIMEOUT, || {
        let printed = kubectl.fail("apply --dry-run=server -f -", CURSED)?;
        contains(
            &printed,
            "admission webhook \"fleets.navy.example\" denied the request: the Flying Dutchman leads no fleet",
        )
    })?;
    kubectl.run_with("apply -f -", HOME)?;
    roster(kubectl, "home", "1 2 3")?;
    kubectl.run_with("apply -f -", OLD)?;
    roster(kubectl, "old", "1 2")?;
    let list = kubectl.run("get fleets.v1alpha1.navy.example -o jsonpath={.items[*].spec}")?;
    for part in ["\"size\":3", "Pride of home", "\"size\":2", "Santissima"] {
        contains(&list, part)?;
    }
    kubectl.run("scale fleet home --replicas=5")?;
    roster(kubectl, "home", "1 2 3 4 5")?;
    kubectl.run("delete configmap home-roster")?;
    roster(kubectl, "home", "1 2 3 4 5")
}

pub fn goes_on(kubectl: &Kubectl) -> Result<()> {
    eventually("fleets are taken", WAIT_TIMEOUT, || {
        let new = HOME.replace("home", "new");
        kubectl.run_with("apply -f -", &new).map(drop)
    })?;
    roster(kubectl, "new", "1 2 3")?;
    let restarts = "get pods -l app=fleet-operator -o jsonpath={.items[*].status.containerStatuses[0].restartCount}";
    ensure!(kubectl.run(restarts)? == "0", "the operator was restarted");

    kubectl.run("delete fleets --all --timeout=60s")?;
    let events = kubectl.run("get events --field-selector=reason=Disbanded")?;
    contains(&events, "fleet/home")?;
    contains(&events, "5 ships go home")?;
    eventually("the rosters are collected", WAIT_TIMEOUT, || {
        let left = kubectl.run("get configmaps -l navy.example/roster -o name")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}
