//! Tests that a second master can join a cluster that has anonymous requests disabled, and that `xebec status` shows how the authentication
//! settings of the two masters differ.

use std::process::Command;

use anyhow::{Result, ensure};
use tests::{IdentityProvider, binary, contains, eventually, free_port, run, token};

use super::{WAIT_TIMEOUT, start};

#[test]
fn status_reports_masters_whose_login_settings_differ() -> Result<()> {
    let files = [IdentityProvider::start()?, IdentityProvider::start()?];
    let first = start(&[
        format!("--store-peer-port={}", free_port()?),
        "--anonymous-auth=false".into(),
        files[0].flag("token-auth-file", "one,jane,1")?,
    ])?;
    let _second = start(&[
        format!("--store-peer-port={}", free_port()?),
        format!("--join=https://127.0.0.1:{}", first.port()),
        format!("--token={}", token(&first.kubeconfig(), &["create", "--role=server"])?.trim()),
        "--node-name=node-2".into(),
        files[1].flag("token-auth-file", "two,jane,1")?,
    ])?;
    let differ_in = |flags: &[&str]| {
        eventually("the status shows the differences", WAIT_TIMEOUT, || {
            let status =
                run(Command::new(binary()?).args(["status", "--kubeconfig"]).arg(first.kubeconfig()), "")?.stdout;
            ensure!(status.matches("they differ in").count() == flags.len(), "{status}");
            flags.iter().try_for_each(|flag| contains(&status, &format!("they differ in {flag} (")))
        })
    };
    differ_in(&["--anonymous-auth", "--token-auth-file"])?;
    files[1].flag("token-auth-file", "# As on the first.\r\none,jane,1\r\n")?;
    differ_in(&["--anonymous-auth"])
}
