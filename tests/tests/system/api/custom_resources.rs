//! Tests everyday operations on custom resources, with each version of kubectl that is installed on the test machine.

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Kubectl, contains, kubectls, run};

const CRD: &str = include_str!("../software/harbor/crds/harbors.yaml");

const HARBOR: &str = r#"
apiVersion: sea.example/v1
kind: Harbor
metadata: {name: home, labels: {coast: west}}
spec: {berths: 3, ships: [xebec]}
"#;

#[test]
fn each_tested_kubectl_version_works_with_custom_resources() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    for program in kubectls() {
        let kubectl = Kubectl::new(program, cluster.kubeconfig());
        day(&kubectl).with_context(|| format!("with {}", kubectl.program().display()))?;
    }
    Ok(())
}

fn day(kubectl: &Kubectl) -> Result<()> {
    kubectl.run_with("apply -f -", CRD)?;
    kubectl.run("wait --for=condition=Established crd/harbors.sea.example --timeout=60s")?;
    contains(&kubectl.run_with("apply -f -", HARBOR)?, "home created")?;
    contains(&kubectl.run_with("apply -f -", HARBOR)?, "home unchanged")?;
    let larger = HARBOR.replace("berths: 3", "berths: 4");
    let difference = kubectl.try_run("diff -f -", &larger)?.stdout;
    contains(&difference, "+  berths: 4")?;
    contains(&kubectl.run_with("apply -f -", &larger)?, "home configured")?;
    changes(kubectl)?;
    rejections(kubectl)?;
    for (asked, part) in [
        ("get hb", "NAME   BERTHS   FREE\nhome   7        2"),
        ("get sea -l coast=west -o name", "harbor.sea.example/home"),
        ("describe harbor home", "API Version:  sea.example/v1"),
        ("explain harbor.spec.berths", "FIELD: berths <integer>"),
        ("api-resources --api-group=sea.example", "harbors   hb"),
    ] {
        contains(&kubectl.run(asked)?, part)?;
    }
    kubectl.run("delete harbors --all")?;
    kubectl.run("delete crd harbors.sea.example --timeout=60s")?;
    let gone = kubectl.fail("get --raw /apis/sea.example", "")?;
    contains(&gone, "could not find the requested resource")
}

fn changes(kubectl: &Kubectl) -> Result<()> {
    kubectl.run("annotate harbor home depth=9")?;
    let mut edit = kubectl.command("edit harbor home");
    edit.env("KUBE_EDITOR", "sed -i 's/berths: 4/berths: 7/'");
    contains(&run(&mut edit, "")?.ok()?, "home edited")?;
    let status =
        "patch harbor home --subresource=status --type=merge --patch={\"status\":{\"free\":2},\"spec\":{\"berths\":1}}";
    kubectl.run(status)?;
    kubectl.run("wait --for=jsonpath={.status.free}=2 harbor/home --timeout=10s")?;
    // The status has no say in what is wanted.
    let generation = kubectl.run("get harbor home -o jsonpath={.spec.berths},{.metadata.generation}")?;
    ensure!(generation == "7,3", "{generation}");
    Ok(())
}

/// Checks that invalid objects of the test's custom resource `Harbor` are rejected, and that kubectl shows the expected messages.
fn rejections(kubectl: &Kubectl) -> Result<()> {
    for (from, to, why) in [
        ("berths: 3", "berths: 3, depth: 4", "strict decoding error: unknown field \"spec.depth\""),
        ("berths: 3", "berths: 0", "spec.berths in body should be greater than or equal to 1"),
        ("berths: 3", "berths: many", "spec.berths in body must be of type integer: \"string\""),
        ("[xebec]", "[xebec, xebec]", "spec.ships[1]: Duplicate value: \"xebec\""),
        ("[xebec]", "[a, b, c, d]", "more ships than berths"),
    ] {
        let wrong = HARBOR.replace(from, to);
        contains(&kubectl.fail("apply -f -", &wrong)?, why)?;
    }
    Ok(())
}
