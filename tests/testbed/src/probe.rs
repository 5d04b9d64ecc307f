//! A probe that uses a cluster as a user does, and notes what `xebec status` says meanwhile. It knows no fault and no health check.
//!
//! [`Probe`] takes one [`Sample`], [`Prober`] keeps taking them in the background, and [`violations`] is the rule for their history.

mod objects;
mod prober;
mod rule;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::command::run;
use crate::kubectl::{Kubectl, kubectls};
use crate::wait::eventually;

pub use objects::{NAMESPACE, Nodes};
pub use prober::Prober;
pub use rule::{Sample, UNREPORTED_LIMIT, violations};

/// The pause between two samples.
pub const INTERVAL: Duration = Duration::from_secs(5);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one sample waits for the new pod. The next samples go on waiting for the same pod.
const POD_TIMEOUT: Duration = Duration::from_secs(5);
/// The age at which a rollout is replaced by a new one, because a controller's back-off outlasts the fault that has caused it.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(45);
/// A script that prints what a pod cannot reach. Its arguments are addresses and names.
const CONNECT: &str = r#"
for target; do (timeout 8 wget -qO /dev/null "http://$target:8080/large" || echo "$target") & done
(timeout 8 nc "$KUBERNETES_SERVICE_HOST" 443 </dev/null >/dev/null || echo "the API") &
wait
"#;

pub struct Probe {
    kubectl: Kubectl,
    status: Command,
    nodes: Nodes,
    /// The label of the pod that is being rolled out, and when that began.
    rollout: Option<(String, Instant)>,
    /// The URL of a load balancer that must respond too.
    load_balancer: Option<String>,
    start: Instant,
    cache: tempfile::TempDir,
}

impl Probe {
    /// Prepares a probe of the cluster of `kubeconfig`. The command `status` runs `xebec status --output=json`.
    pub fn new(kubeconfig: &Path, status: Command, nodes: Nodes) -> Result<Self> {
        Ok(Self {
            kubectl: Kubectl::new(kubectls().pop().context("no kubectl: run `make kubectl`")?, kubeconfig),
            status,
            nodes,
            rollout: None,
            load_balancer: None,
            start: Instant::now(),
            cache: tempfile::tempdir()?,
        })
    }

    /// Uses the cluster once, and then asks for its status. Whether all is healed is for the caller to fill in.
    pub fn sample(&mut self) -> Sample {
        let at = self.start.elapsed();
        let failure = self.use_cluster().err().map(|error| format!("{error:#}").trim().replace('\n', " "));
        Sample { at, failure, problems: self.problems(), is_healed: false }
    }

    /// Returns what `xebec status` reports, unless it exits with 0.
    pub fn problems(&self) -> Option<String> {
        match run(&mut with_timeout(&self.status), "") {
            Ok(output) if output.success => None,
            Ok(output) => Some(match serde_json::from_str::<Value>(&output.stdout) {
                Ok(status) => status["problems"].to_string(),
                Err(_) => output.stderr.trim().to_owned(),
            }),
            Err(error) => Some(format!("{error:#}")),
        }
    }

    fn use_cluster(&mut self) -> Result<()> {
        let new = self.roll_out()?;
        if matches!(self.nodes, Nodes::Real { .. }) {
            self.connect(&new)?;
        }
        if let Some(url) = &self.load_balancer {
            run(Command::new("curl").args(["-fsSm8", "--noproxy", "*", url]), "")?.ok().context("the load balancer")?;
        }
        Ok(())
    }

    /// Returns the Deployment's new pod. It applies all objects each time, because a restore may have removed them.
    fn roll_out(&mut self) -> Result<Value> {
        self.rollout.take_if(|(_, began)| began.elapsed() > ROLLOUT_TIMEOUT);
        let unique = SystemTime::UNIX_EPOCH.elapsed()?.as_millis().to_string();
        let (revision, _) = self.rollout.get_or_insert((unique, Instant::now())).clone();
        let all = objects::all(&self.nodes, &revision).to_string();
        self.kubectl("apply --server-side --force-conflicts --validate=false -f -", &all)?;
        let pod = eventually("a pod is rolled out", POD_TIMEOUT, || {
            // A pod that a node has rejected stays beside its replacement.
            let living = format!("pods --selector=revision={revision} --field-selector=status.phase!=Failed");
            let pod = self.list(&living)?.pop().context("there is none")?;
            let wanted = self.nodes.last_condition();
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            ensure!(conditions.any(|one| one["type"] == wanted && one["status"] == "True"), "it is not {wanted}");
            Ok(pod)
        })?;
        self.rollout = None;
        Ok(pod)
    }

    /// Connects from the pod of each node to the others, to the `new` pod, to their Service by its name, and to the API.
    fn connect(&self, new: &Value) -> Result<()> {
        let nodes = self.list("nodes")?;
        let mut peers = self.list(&format!("pods --selector=app={}", objects::PEERS))?;
        // The pods of a deleted Node stay for a minute.
        peers.retain(|pod| nodes.iter().any(|node| node["metadata"]["name"] == pod["spec"]["nodeName"]));
        ensure!(!peers.is_empty(), "the DaemonSet has no pod");
        let addresses = peers.iter().chain([new]).map(|pod| pod["status"]["podIP"].as_str());
        let addresses = addresses.collect::<Option<Vec<_>>>().context("a pod has no address")?.join(" ");
        for peer in &peers {
            let name = peer["metadata"]["name"].as_str().context("a name")?;
            let missed =
                self.kubectl(&format!("exec {name} -- sh -c '{CONNECT}' sh {addresses} {}", objects::PEERS), "")?;
            let missed = Vec::from_iter(missed.lines());
            ensure!(missed.is_empty(), "the pod on {} does not reach {missed:?}", peer["spec"]["nodeName"]);
        }
        Ok(())
    }

    fn remove(&self) -> Result<()> {
        self.kubectl(&format!("delete namespace {NAMESPACE} --ignore-not-found --wait=false"), "").map(drop)
    }

    fn list(&self, what: &str) -> Result<Vec<Value>> {
        let mut list: Value = serde_json::from_str(&self.kubectl(&format!("get {what} --output=json"), "")?)?;
        Ok(serde_json::from_value(list["items"].take())?)
    }

    fn kubectl(&self, arguments: &str, input: &str) -> Result<String> {
        // Without the flag, kubectl asks localhost while the file is missing.
        let kubeconfig = self.kubectl.kubeconfig().display();
        let mut command = self.kubectl.command(&format!("--kubeconfig='{kubeconfig}' -n {NAMESPACE} {arguments}"));
        command.env("KUBECACHEDIR", self.cache.path()).env("NO_PROXY", "*");
        let output = run(&mut with_timeout(&command), input)?;
        ensure!(output.success, "kubectl: {}", output.stderr.lines().last().unwrap_or_default());
        Ok(output.stdout)
    }
}

fn with_timeout(command: &Command) -> Command {
    let mut limited = Command::new("timeout");
    limited.args(["--verbose", "--kill-after=1", &COMMAND_TIMEOUT.as_secs().to_string()]);
    limited.arg(command.get_program()).args(command.get_args()).env_remove("KUBECONFIG");
    limited.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    limited
}
