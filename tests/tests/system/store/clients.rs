//! Tests unmodified third-party etcd clients against `xebec store`: the Rust crate `etcd-client`, Python's `etcd3`, and Patroni's etcd
//! client, which uses the JSON gateway. `scripts/setup-tests.sh` installs the Python clients.

mod rust;

use anyhow::{Context, Result, ensure};
use tests::{Program, StoreProcess, contains, run};

/// Runs a Python script from the folder `clients` against a new store, and checks that its output contains `last`. The parameter `clients`
/// names the installed Python client library that the script may import, such as `etcd3`.
fn python(clients: &str, script: &str, last: &str) -> Result<()> {
    let store = StoreProcess::start(Program::Xebec, &[])?;
    let script = format!("tests/tests/system/store/clients/{script}");
    let mut python = tests::python(&script, Some(clients))?;
    python.arg(format!("127.0.0.1:{}", store.port()));
    let output = run(&mut python, "")?;
    println!("{}{}", output.stdout, output.stderr);
    ensure!(output.success, "{script} ended with an error");
    contains(&output.stdout, last).with_context(|| store.log())
}

#[test]
fn python_etcd3_client_works_against_the_store() -> Result<()> {
    python("etcd3", "etcd3_client.py", "etcd3: a snapshot")
}

#[test]
fn patroni_etcd_client_works_against_the_store() -> Result<()> {
    python("patroni", "patroni_dcs.py", "patroni: nothing is left")
}
