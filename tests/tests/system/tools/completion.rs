//! Tests that the bash script from `xebec completion` completes names from the cluster.

use std::process::Command;

use anyhow::{Result, ensure};
use tests::{Cluster, binary, run};

/// A bash script that prints what `xebec`'s shell completion offers for a command line. The script's arguments are the words after `xebec`,
/// and the cursor is taken to be at the end of the last one.
const COMPLETE: &str = r#"
PATH=${0%/*}:$PATH
. <(xebec completion bash)
COMP_WORDS=(xebec "$@") COMP_CWORD=$#
_xebec xebec "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
echo -n "${COMPREPLY[*]}""#;

#[test]
fn bash_completes_namespaces_objects_and_masters() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    kubectl.run("create namespace shop")?;
    kubectl.run("create deployment web -n shop --image=web --replicas=0")?;
    let complete = |line: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-c", COMPLETE]).arg(binary()?).args(line.split(' '));
        run(bash.env("KUBECONFIG", kubectl.kubeconfig()), "")?.ok()
    };
    let members = tests::xebec(kubectl.kubeconfig(), &["member", "list"])?;
    let master = complete("member remove ")?;
    ensure!(!master.is_empty() && members.contains(&format!(" {master} ")), "{master}: {members}");
    for (line, expected) in [
        ("history -n sh", "shop"),
        ("undo deploym", "deployments"),
        ("undo -n shop deploy/", "deploy/web"),
        ("history --namespace = shop deployment w", "web"),
        ("history ns/sh", "ns/shop"),
        ("history deploy/", ""),
        ("history --kubeconfig /absent -n ", ""),
        ("history --all-n", "--all-namespaces"),
        ("t", "token"),
    ] {
        let found = complete(line)?;
        ensure!(found == expected, "xebec {line}: {found:?}");
    }
    Ok(())
}
