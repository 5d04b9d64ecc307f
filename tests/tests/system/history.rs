//! `xebec history` and `xebec undo`, on masters without nodes. The rules of undo are tested in `control-plane/controllers/tests/cluster/history/`.

mod journal;
mod masters;
mod undo;

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use tests::{Kubectl, Output, binary, contains, eventually, run};

fn until<T>(what: &str, attempt: impl FnMut() -> Result<T>) -> Result<T> {
    eventually(what, Duration::from_secs(120), attempt)
}

/// Runs `xebec` with the kubeconfig of `kubectl`, and returns its output whether or not it succeeds.
fn try_xebec(kubectl: &Kubectl, arguments: &str) -> Result<Output> {
    let mut command = Command::new(binary()?);
    run(command.args(arguments.split(' ')).env("KUBECONFIG", kubectl.kubeconfig()), "")
}

fn xebec(kubectl: &Kubectl, arguments: &str) -> Result<String> {
    try_xebec(kubectl, arguments)?.ok().map_err(|error| error.context(format!("xebec {arguments}")))
}

fn fails(kubectl: &Kubectl, arguments: &str, expected: &str) -> Result<()> {
    let output = try_xebec(kubectl, arguments)?;
    ensure!(!output.success, "xebec {arguments} did not fail: {}", output.stdout);
    contains(&(output.stdout + &output.stderr), expected)
}

/// Returns the changes that `xebec history` lists, newest first.
fn changes(kubectl: &Kubectl, arguments: &str) -> Result<Vec<Value>> {
    let mut list: Value = serde_json::from_str(&xebec(kubectl, &format!("history {arguments} --limit=0 -o json"))?)?;
    Ok(serde_json::from_value(list["items"].take())?)
}

fn get(kubectl: &Kubectl, object: &str) -> Result<Value> {
    Ok(serde_json::from_str(&kubectl.run(&format!("get {object} -o json"))?)?)
}
