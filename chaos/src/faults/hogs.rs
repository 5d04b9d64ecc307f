//! Faults in which a pod or unused images exhaust a resource of a small node that also runs idle pods.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::{Value as Json, json};
use testbed::{Random, output_async, until};
use tokio::process::Command;

use super::Kind;
use crate::cluster::{Api, Cluster, Member};
use crate::history::Exhaustion;
use crate::recovery::{create, text};
use crate::volumes::{IMAGE, asked};

const CALL_LIMIT: Duration = Duration::from_secs(5);
const STEP_LIMIT: Duration = Duration::from_secs(90);
const HOG: &str = "hog";
/// The name of the PriorityClass whose priority is below the default, and also of the BestEffort pod that uses this class.
const LOW: &str = "low";

/// The script that the resource-hogging pod runs for each fault. None uses more than a few GB, even if the node's limits fail.
const SCRIPTS: [(Kind, &str); 6] = [
    (Kind::HogEmptyDir, "dd if=/dev/zero bs=1M count=1000 of=/scratch/zeros"),
    (Kind::HogLayer, "dd if=/dev/zero bs=1M count=1000 of=/zeros"),
    (Kind::HogLogs, "dd if=/dev/zero bs=1M count=600"),
    (Kind::HogInodes, "cd /scratch && seq 20000 | xargs touch 2>/dev/null"),
    (Kind::HogPids, "for i in $(seq 3000); do sleep 600 & done"),
    (Kind::HogMemory, "dd if=/dev/zero of=/dev/null bs=2000M count=1000"),
];
/// A script that consumes memory slowly enough for the node to evict another pod first: 20 MB at a time, held by a pipe that is never read.
const SLOW_MEMORY: &str = "for i in $(seq 100); do dd if=/dev/zero bs=20M count=1 | sleep 600 & sleep 0.5; done";
/// A script that fills the disk at 30 MB a second, slowly enough for the node to evict another pod first. If the disk ever becomes full,
/// the script exits before its pod is evicted, which the test reports as a violation.
const SLOW_DISK: &str =
    "for i in $(seq 200); do dd if=/dev/zero bs=6M count=1 of=/scratch/$i || exit 137; sleep 0.2; done";
/// A script that writes the archive `$0` of an image `$1` with one layer of 25 MB.
const BUILD_IMAGE: &str = r#"set -e; mkdir -p "$0.d"; cd "$0.d"
head -c 25000000 /dev/urandom >data; tar cf layer.tar data
printf '{"os":"linux","architecture":"%s","rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
    "$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')" "$(sha256sum layer.tar | cut -c-64)" >config.json
printf '[{"Config":"config.json","RepoTags":["%s:1"],"Layers":["layer.tar"]}]' "$1" >manifest.json
tar cf "$0" manifest.json config.json layer.tar; rm -r "$0.d""#;
/// The number of images to import. Together with their archives, they exceed the node's disk.
const IMAGES: usize = 10;

impl Kind {
    pub fn is_hog(self) -> bool {
        self == Self::HogImages || SCRIPTS.iter().any(|(kind, _)| *kind == self)
    }
}

/// The context of one resource exhaustion fault. `name` names both the small node and the namespace of its pods.
struct Scene<'a> {
    cluster: &'a Cluster,
    name: String,
}

/// Exhausts a resource on a new small node. Returns the outcome once the node has handled the pressure and has been removed.
pub async fn strike(cluster: &Cluster, kind: Kind, mut random: Random) -> Result<Exhaustion> {
    // Short: it is twice in the path of containerd's socket.
    let name = format!("c{}", random.below(100_000));
    let mut node = cluster.capped_node(&name)?;
    let scene = Scene { cluster, name };
    let outcome = scene.play(&mut node, kind, random.percent(50)).await;
    cluster.remove_capped_node(node).await?;
    scene.clean_up().await?;
    outcome
}

impl Scene<'_> {
    async fn play(&self, node: &mut Member, kind: Kind, with_low: bool) -> Result<Exhaustion> {
        self.cluster.start_capped_node(node).await?;
        let class = json!({"metadata": {"name": LOW}, "value": -10});
        self.create("/apis/scheduling.k8s.io/v1/priorityclasses", &class).await?;
        let namespace = json!({"metadata": {"name": self.name}});
        self.create("/api/v1/namespaces", &namespace).await?;
        until(STEP_LIMIT, async || self.is_well().await).await?;
        let mut idle = vec![("idle", json!({}), json!({})), ("critical", json!("system-node-critical"), json!({}))];
        // For these, requests count before priority.
        if !matches!(kind, Kind::HogInodes | Kind::HogPids) {
            let requests = json!({"memory": "32Mi", "ephemeral-storage": "10Mi"});
            idle.push(("modest", json!(LOW), requests));
        }
        idle.extend(with_low.then(|| (LOW, json!(LOW), json!({}))));
        for (name, class, requests) in &idle {
            self.start_pod(name, "true", class.as_str(), requests).await?;
        }
        for (name, ..) in &idle {
            self.await_phase(name, "Running").await?;
        }
        let mut seen = Exhaustion { fault: kind.to_string(), ..Default::default() };
        let script = SCRIPTS.iter().find(|(of, _)| *of == kind);
        let script = script.map(|(_, script)| match kind {
            Kind::HogMemory if with_low => SLOW_MEMORY,
            Kind::HogEmptyDir if with_low => SLOW_DISK,
            _ => *script,
        });
        if script.is_some() {
            seen.ranking.extend(with_low.then(|| LOW.to_owned()));
            seen.ranking.push(HOG.to_owned());
        }
        let recovered = self.exhaust(node, script).await;
        seen.failure = recovered.err().map(|error| format!("{error:#}"));
        if !node.runs()? {
            seen.harmed.push("the agent".into());
        }
        self.look(&mut seen).await?;
        Ok(seen)
    }

    /// Exhausts a resource of the node, with a pod that runs `script`, or with unused images if there is no script. Then waits until the
    /// node can run pods again.
    async fn exhaust(&self, node: &Member, script: Option<&str>) -> Result<()> {
        if let Some(script) = script {
            self.start_pod(HOG, script, None, &json!({})).await?;
            self.await_phase(HOG, "Failed").await?;
        } else {
            self.import_images(node).await?;
            let is_noticed = async || {
                let events = self.events("default", "EvictionThresholdMet").await?;
                ensure!(events.contains(&self.name), "no threshold was met");
                Ok(())
            };
            until(STEP_LIMIT, is_noticed).await?;
        }
        until(STEP_LIMIT, async || self.is_well().await).await?;
        self.start_pod("after", "true", None, &json!({})).await?;
        self.await_phase("after", "Running").await
    }

    /// Imports unused images into the node. Each is also named by its digest, as after a pull, because the node deletes no image that it
    /// could not pull again.
    async fn import_images(&self, node: &Member) -> Result<()> {
        let archive = node.folder.join("image.tar");
        for number in 0..IMAGES {
            let name = format!("example.test/filler-{number}");
            let mut build = Command::new("sh");
            output_async(build.args(["-c", BUILD_IMAGE]).arg(&archive).arg(&name)).await?;
            let mut import = self.cluster.ctr(node);
            import.args(["images", "import", "--digests", "--base-name", &name]);
            // The node may delete it before it is unpacked.
            if let Err(error) = output_async(import.arg(&archive)).await {
                println!("        {name}: {error:#}");
            }
        }
        Ok(std::fs::remove_file(archive)?)
    }

    /// Records in `seen` which pods were evicted, OOM-killed or otherwise stopped.
    async fn look(&self, seen: &mut Exhaustion) -> Result<()> {
        seen.evicted = self.events(&self.name, "Evicted").await?;
        let pods = self.get(&self.pods()).await?;
        for pod in pods["items"].as_array().context("items")? {
            let (name, status) = (text(&pod["metadata"]["name"]), &pod["status"]);
            let state = &status["containerStatuses"][0]["state"];
            if name == HOG {
                seen.was_oom_killed = state["terminated"]["reason"] == "OOMKilled";
            } else if state["running"].is_null() && !seen.evicted.contains(&name) {
                seen.harmed.push(name);
            }
        }
        if self.events("default", "NodeReady").await?.iter().filter(|node| **node == self.name).count() > 1 {
            seen.harmed.push("the node".into());
        }
        Ok(())
    }

    /// Returns the names of the objects that have Events with this reason, in chronological order. Each name is repeated by its Event's
    /// count.
    async fn events(&self, namespace: &str, reason: &str) -> Result<Vec<String>> {
        let path = format!("/api/v1/namespaces/{namespace}/events?fieldSelector=reason%3D{reason}");
        let mut list = self.get(&path).await?;
        let events = list["items"].as_array_mut().context("items")?;
        // An Event's name ends with the time of its first occurrence, in nanoseconds.
        events.sort_by_key(|event| {
            let name = text(&event["metadata"]["name"]);
            u64::from_str_radix(name.rsplit('.').next()?, 16).ok()
        });
        let about = |event: &Json| {
            let count = event["count"].as_u64().unwrap_or(1);
            vec![text(&event["involvedObject"]["name"]); usize::try_from(count).unwrap_or(1)]
        };
        Ok(events.iter().flat_map(about).collect())
    }

    /// Checks that the node is Ready and under no resource pressure.
    async fn is_well(&self) -> Result<()> {
        let node = self.get(&format!("/api/v1/nodes/{}", self.name)).await?;
        let conditions = node["status"]["conditions"].as_array();
        for condition in conditions.context("the node has no status")? {
            let is_true = condition["status"] == "True";
            ensure!(is_true == (condition["type"] == "Ready"), "{condition}");
        }
        Ok(())
    }

    /// Starts a pod that runs `script`. The container keeps running after the script, unless the kernel kills one of its processes.
    async fn start_pod(&self, name: &str, script: &str, class: Option<&str>, requests: &Json) -> Result<()> {
        let script = format!("({script}); [ $? != 137 ] && exec sleep 3600");
        let pod = json!({
            "metadata": {"name": name},
            "spec": {
                "nodeName": self.name, "restartPolicy": "Never", "priorityClassName": class,
                "containers": [{
                    "name": "c", "image": IMAGE, "command": ["sh", "-c", script],
                    "resources": {"requests": requests},
                    "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
                }],
                "volumes": [{"name": "scratch", "emptyDir": {}}],
            },
        });
        self.create(&self.pods(), &pod).await
    }

    async fn await_phase(&self, name: &str, phase: &str) -> Result<()> {
        until(STEP_LIMIT, async || {
            let status = self.get(&format!("{}/{name}", self.pods())).await?["status"].take();
            ensure!(status["phase"] == phase, "{name} is not {phase}: {status}");
            Ok(())
        })
        .await
    }

    async fn clean_up(&self) -> Result<()> {
        for path in [
            format!("/api/v1/nodes/{}", self.name),
            format!("{}?gracePeriodSeconds=0", self.pods()),
            format!("/api/v1/namespaces/{}", self.name),
        ] {
            let delete = async |api: &mut Api| {
                let (status, _) = api.call(Method::DELETE, &path, "", CALL_LIMIT).await?;
                ensure!(matches!(status, 200 | 202 | 404 | 409), "{path}: {status}");
                Ok(())
            };
            asked(self.cluster, delete).await?;
        }
        Ok(())
    }

    fn pods(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", self.name)
    }

    async fn create(&self, path: &str, object: &Json) -> Result<()> {
        asked(self.cluster, async |api: &mut Api| create(api, path, object).await).await
    }

    async fn get(&self, path: &str) -> Result<Json> {
        let body = self.cluster.api(0)?.get(path, CALL_LIMIT).await?;
        Ok(serde_json::from_slice(&body)?)
    }
}
