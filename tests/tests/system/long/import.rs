//! Tests that Xebec imports a running cluster that consists of upstream's Kubernetes binaries, and that the cluster's node then switches to
//! Xebec.

use anyhow::{Context, Result};
use tests::{binary, cache, etcd_3_5, example_images, kubectls, python, run};

#[test]
fn imported_upstream_cluster_keeps_running() -> Result<()> {
    let upstream = cache().context("no home directory")?.join("kubernetes/bin");
    if !upstream.exists() {
        tests::skip::because("kube-apiserver is not installed");
        return Ok(());
    }
    let links = tempfile::tempdir()?;
    std::os::unix::fs::symlink(kubectls().first().context("no kubectl")?, links.path().join("kubectl"))?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let ours = [upstream, etcd_3_5("etcd")?.with_file_name("")].into_iter();
    let all = ours.chain(std::env::split_paths(&path)).chain([links.path().to_owned()]);
    let mut python = python("tests/tests/system/long/import/takeover.py", None)?;
    python.env("PATH", std::env::join_paths(all)?);
    println!("{}", run(python.args([binary()?, example_images()?]), "")?.ok()?);
    Ok(())
}
