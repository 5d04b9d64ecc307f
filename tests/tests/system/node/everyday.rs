//! Tests everyday kubectl commands on real pods, with every kubectl binary that is installed on the machine. Needs root.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Background, Cluster, Kubectl, contains, eventually, kubectls, repository, short_or_long};

/// The timeout for each condition that these tests wait for. It is long enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

const COUNTER: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: counter, labels: {app: counter}}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  containers:
  - name: count
    image: xebec-example:1
    command: [sh, -c, 'for i in $(seq 1 5); do echo line $i; sleep 0.3; done; until [ -e /tmp/end ]; do sleep 0.1; done; echo the end']
"#;

fn example() -> String {
    let path = repository().join("packaging/examples/hello.yaml");
    path.display().to_string()
}

#[test]
#[ignore = "slow"]
fn everyday_commands_work_with_every_kubectl_version() -> Result<()> {
    let cluster = Cluster::with_node()?;
    // The short form takes only the newest.
    for program in kubectls().into_iter().rev().take(short_or_long(1, usize::MAX)) {
        let kubectl = Kubectl::new(program, cluster.kubeconfig());
        day(&kubectl).with_context(|| format!("with {}", kubectl.program().display()))?;
    }
    Ok(())
}

fn day(kubectl: &Kubectl) -> Result<()> {
    let example = example();
    kubectl.run(&format!("apply -f {example}"))?;
    kubectl.run("rollout status deployment/hello --timeout=90s")?;
    for line in kubectl.run(&format!("apply -f {example}"))?.lines() {
        contains(line, "unchanged")?;
    }
    ensure!(kubectl.run(&format!("diff -f {example}"))?.is_empty());
    looks(kubectl)?;
    follow(kubectl)?;
    terminal(kubectl)?;
    edit(kubectl)?;
    watch(kubectl)?;
    mark(kubectl)?;
    let deleted = kubectl.run(&format!("delete -f {example} --timeout=90s"))?;
    contains(&deleted, "deployment.apps \"hello\" deleted")?;
    eventually("all pods are gone", WAIT_TIMEOUT, || {
        let pods = kubectl.run("get pods --no-headers")?;
        ensure!(pods.is_empty(), "{pods}");
        Ok(())
    })
}

/// Checks the tables and descriptions that kubectl prints for users.
fn looks(kubectl: &Kubectl) -> Result<()> {
    contains(&kubectl.run("get nodes -o wide")?, "NAME     STATUS   ROLES           AGE")?;
    contains(&kubectl.run("get pods -o wide -l app=hello")?, "NOMINATED NODE   READINESS GATES")?;
    let everything = kubectl.run("get all -A")?;
    contains(&everything, "replicationcontroller/hello-rc")?;
    for part in ["Allocated resources:", "Non-terminated Pods:", "kubelet"] {
        contains(&kubectl.run("describe node node-1")?, part)?;
    }
    for part in ["NodePort:", "Endpoints:", "10.42."] {
        contains(&kubectl.run("describe service hello")?, part)?;
    }
    contains(&kubectl.run("describe deployment hello")?, "NewReplicaSet:   hello-")?;
    contains(&kubectl.run("explain pod.spec.containers.readinessProbe --recursive")?, "periodSeconds")?;
    contains(&kubectl.run("auth can-i delete nodes")?, "yes")?;
    contains(&kubectl.run("api-resources --namespaced=false")?, "nodes")?;
    ensure!(kubectl.run("create token default --duration=10m")?.len() > 100);
    Ok(())
}

/// Checks that `kubectl logs -f` shows lines as they are written, and exits when the container ends.
fn follow(kubectl: &Kubectl) -> Result<()> {
    kubectl.run_with("apply -f -", COUNTER)?;
    kubectl.run("wait --for=condition=Ready pod/counter --timeout=60s")?;
    let mut logs = Background::start(&mut kubectl.command("logs -f counter"))?;
    logs.says("line 5", WAIT_TIMEOUT)?;
    kubectl.run("exec counter -- touch /tmp/end")?;
    let printed = logs.ends(WAIT_TIMEOUT)?;
    let expected = ["line 1", "line 2", "line 3", "line 4", "line 5", "the end"];
    ensure!(printed == expected, "{printed:?}");
    ensure!(kubectl.run("logs counter --tail=2")? == "line 5\nthe end\n");
    kubectl.run("wait --for=jsonpath={.status.phase}=Succeeded pod/counter --timeout=60s")?;
    kubectl.run("delete pod counter").map(drop)
}

/// Checks that `kubectl exec -it`, run from a terminal, gives the command a terminal of the same size.
fn terminal(kubectl: &Kubectl) -> Result<()> {
    // The size comes after the start, as a message of its own.
    let inside = "until stty size | grep \"24 80\"; do sleep 0.1; done; test -t 0 && test -t 1 && echo a terminal";
    let typed = format!("{} exec -it deploy/hello -- sh -c '{inside}'", kubectl.program().display());
    // `script` gives the command a terminal, 80 columns wide.
    let mut command = Command::new("script");
    command.args(["-qec", &format!("stty rows 24 cols 80; {typed}"), "/dev/null"]);
    for (name, value) in kubectl.command("version").get_envs() {
        command.env(name, value.unwrap_or_default());
    }
    let printed = tests::run(&mut command, "")?.ok()?;
    contains(&printed, "24 80")?;
    contains(&printed, "a terminal")
}

/// Checks `kubectl edit` with an editor that changes one number.
fn edit(kubectl: &Kubectl) -> Result<()> {
    let mut command = kubectl.command("edit deployment hello");
    command.env("KUBE_EDITOR", "sed -i 's/^  replicas: 3$/  replicas: 2/'");
    contains(&tests::run(&mut command, "")?.ok()?, "deployment.apps/hello edited")?;
    kubectl.run("rollout status deployment/hello --timeout=90s")?;
    let replicas = kubectl.run("get deployment hello -o jsonpath={.status.replicas}")?;
    eventually("two replicas", WAIT_TIMEOUT, || {
        ensure!(kubectl.run("get deployment hello -o jsonpath={.spec.replicas}")? == "2");
        Ok(())
    })
    .with_context(|| replicas)
}

/// Checks that `kubectl get -w` reports a Deployment's scale-up and scale-down, and that `kubectl rollout` can then follow an update, undo
/// it and restart the Deployment.
fn watch(kubectl: &Kubectl) -> Result<()> {
    let mut watch = Background::start(&mut kubectl.command("get deployment hello -w"))?;
    watch.says("READY", WAIT_TIMEOUT)?;
    kubectl.run("scale deployment hello --replicas=4")?;
    watch.says("4/4", WAIT_TIMEOUT)?;
    kubectl.run("scale deployment hello --replicas=1")?;
    watch.says("1/1", WAIT_TIMEOUT)?;
    kubectl.run("set image deployment/hello web=xebec-example:2")?;
    kubectl.run("rollout status deployment/hello --timeout=90s")?;
    contains(&kubectl.run("rollout history deployment/hello")?, "2")?;
    kubectl.run("rollout undo deployment/hello")?;
    kubectl.run("rollout status deployment/hello --timeout=90s")?;
    let image = "get deployment hello -o jsonpath={.spec.template.spec.containers[0].image}";
    ensure!(kubectl.run(image)? == "xebec-example:1");
    kubectl.run("rollout restart deployment/hello")?;
    kubectl.run("rollout status deployment/hello --timeout=90s").map(drop)
}

/// Checks labelling and annotating nodes and pods, and making a node unschedulable for a while.
fn mark(kubectl: &Kubectl) -> Result<()> {
    kubectl.run("label node node-1 disk=fast --overwrite")?;
    contains(&kubectl.run("get nodes -l disk=fast -o name")?, "node/node-1")?;
    kubectl.run("label node node-1 disk-")?;
    // kubectl lists first, and fails if a pod of the last rollout goes meanwhile.
    eventually("one pod is left", WAIT_TIMEOUT, || {
        let pods = kubectl.run("get pods -l app=hello -o name")?;
        ensure!(pods.lines().count() == 1, "{pods}");
        Ok(())
    })?;
    kubectl.run("label pods -l app=hello checked=yes")?;
    kubectl.run("annotate pods -l app=hello note='by hand'")?;
    let note = kubectl.run("get pods -l checked=yes -o jsonpath={.items[0].metadata.annotations.note}")?;
    ensure!(note == "by hand", "{note}");
    let drained = kubectl.run("drain node-1 --ignore-daemonsets --force --timeout=90s")?;
    contains(&drained, "node/node-1 drained")?;
    contains(&kubectl.run("get nodes")?, "Ready,SchedulingDisabled")?;
    kubectl.run("uncordon node-1")?;
    kubectl.run("wait --for=condition=Available deployment/hello --timeout=90s")?;
    Ok(())
}
