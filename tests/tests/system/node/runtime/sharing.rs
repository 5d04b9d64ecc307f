//! Tests that five nodes share their images, without a registry and with one, and with peers that die, hang or send wrong bytes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::{Curl, Kubectl, Machine, Network, Process, binary, eventually, ready_nodes, run, token, xebec};

use super::{WAIT_TIMEOUT, create_pod, running, unpacked, until};

const EXAMPLE: &str = "xebec-example:1";
const MANIFEST: &str = "v2/library/xebec-example/manifests/1?ns=docker.io";
const PORT: u16 = 5000;
/// Writes `image.tar` with the image `$0`, whose one layer has `$1` random bytes, and prints that layer's digest.
const MAKE_IMAGE: &str = r#"head -c "$1" /dev/urandom > data; tar -cf layer data; sum=$(sha256sum layer | cut -c-64)
    echo '{"os": "linux", "architecture": "'$2'", "rootfs": {"type": "layers", "diff_ids": ["sha256:'$sum'"]}}' > config
    echo '[{"Config": "config", "RepoTags": ["'$0'"], "Layers": ["layer"]}]' > manifest.json
    tar -cf image.tar config manifest.json layer; echo $sum"#;

struct Site {
    nodes: Vec<Machine>,
    kubectl: Kubectl,
    /// The address of the registry, whether or not it runs.
    registry: String,
    folder: tempfile::TempDir,
    network: Network,
}

impl Site {
    /// Starts five nodes, of which only the first has the example image.
    fn start(flags_of_master: &[&str]) -> Result<Self> {
        let (network, folder) = (Network::new()?, tempfile::tempdir()?);
        let (registry, file) = (format!("{}:{PORT}", network.address(20)), folder.path().join("registries.yaml"));
        fs::write(&file, format!("mirrors:\n  docker.io:\n  {registry}:\n    endpoint: ['http://{registry}']\n"))?;
        let mut flags = vec![format!("--private-registry={}", file.display())];
        let mut master = Machine::prepare(binary()?, network.host(10)?, "server", "n0", &flags)?;
        master.arguments.extend(flags_of_master.iter().map(ToString::to_string));
        master.spawn()?;
        let kubectl = master.kubectl()?;
        flags.push(format!("--server=https://{}:6443", master.host.address));
        flags.push(format!("--token={}", token(&master.kubeconfig(), &["create"])?.trim()));
        let mut nodes = vec![master];
        for n in 1..5 {
            let mut node = Machine::prepare(binary()?, network.host(10 + n)?, "agent", &format!("n{n}"), &flags)?;
            fs::remove_file(node.data_dir().join("agent/images/example.tar"))?;
            node.spawn()?;
            nodes.push(node);
        }
        ready_nodes(&kubectl, 5)?;
        Ok(Self { nodes, kubectl, registry, folder, network })
    }

    fn ctr(&self, node: usize, arguments: &str) -> Result<String> {
        let mut command = self.nodes[node].host.command(binary()?);
        command.args(["ctr", "--data-dir"]).arg(self.nodes[node].data_dir());
        run(command.args(arguments.split_whitespace()), "")?.ok()
    }

    /// Writes the archive of a new image, and returns the digest of its layer.
    fn build(&self, image: &str, bytes: usize) -> Result<String> {
        let architecture = self.kubectl.run("get node n0 -o jsonpath={.status.nodeInfo.architecture}")?;
        let mut shell = std::process::Command::new("sh");
        shell.args(["-ec", MAKE_IMAGE, image, &bytes.to_string(), &architecture]).current_dir(&self.folder);
        Ok(run(&mut shell, "")?.ok()?.trim().to_owned())
    }

    /// Puts the last archive, which has `image`, into the node's folder, and waits for its import.
    fn import(&self, image: &str, node: usize) -> Result<()> {
        let name = format!("agent/images/{}.tar", image.replace(['/', ':'], "-"));
        fs::copy(self.folder.path().join("image.tar"), self.nodes[node].data_dir().join(name))?;
        let is_imported = |line: &str| line.contains(image) && line.contains("xebec.io/imported");
        until("the image is imported", || self.ctr(node, "images list"), |all| all.lines().any(is_imported))
    }

    fn content(&self, node: usize) -> PathBuf {
        self.nodes[node].data_dir().join("agent/containerd/root/io.containerd.content.v1.content")
    }

    /// Creates a pod of `image` on the node, and returns its name.
    fn create(&self, node: usize, image: &str) -> Result<String> {
        let name = format!("{}-{node}", image.rsplit('/').next().unwrap_or(image).replace(':', "-"));
        create_pod(&self.kubectl, &name, image, json!({"nodeName": format!("n{node}")}))?;
        Ok(name)
    }

    fn has_event(&self, pod: &str, text: &str) -> Result<()> {
        until(text, || self.kubectl.run(&format!("events --for pod/{pod}")), |events| events.contains(text))
    }

    fn pull(&self, node: usize, image: &str) -> Result<()> {
        self.has_event(&self.create(node, image)?, "Successfully pulled")
    }
}

#[test]
fn image_that_was_imported_on_one_node_runs_on_all_and_outlives_the_death_of_its_sender() -> Result<()> {
    let mut site = Site::start(&["--embedded-registry"])?;
    running(&site.kubectl, &site.create(0, EXAMPLE)?)?;
    for pod in (1..5).map(|node| site.create(node, EXAMPLE)).collect::<Result<Vec<_>>>()? {
        running(&site.kubectl, &pod)?;
    }
    create_pod(&site.kubectl, "spelled", &format!("docker.io/library/{EXAMPLE}"), json!({"nodeName": "n4"}))?;
    running(&site.kubectl, "spelled")?;
    only_nodes_get_shared_images(&site)?;

    for (image, event) in [("app:latest", "not asked for the tag `latest`"), ("quay.io/unlisted:1", "Failed to pull")] {
        site.build(image, 1000)?;
        site.import(image, 1)?;
        site.has_event(&site.create(2, image)?, event)?;
    }

    // The second holder gets the image once the first one has begun to send it, which would take minutes.
    site.build("large:1", 16 << 20)?;
    site.import("large:1", 1)?;
    let slow = "qdisc add dev eth0 root tbf rate 1mbit burst 64kb latency 100ms";
    run(site.nodes[1].host.command("tc").args(slow.split(' ')), "")?.ok()?;
    let pod = site.create(3, "large:1")?;
    eventually("the layer is on its way", WAIT_TIMEOUT, || {
        let mut ingests = fs::read_dir(site.content(3).join("ingest"))?.flatten();
        let has_begun = |data: PathBuf| data.metadata().is_ok_and(|data| data.len() > 100_000);
        ingests.find(|ingest| has_begun(ingest.path().join("data"))).context("no layer")
    })?;
    site.import("large:1", 2)?;
    site.nodes[1].kill()?;
    site.has_event(&pod, "Successfully pulled")
}

fn only_nodes_get_shared_images(site: &Site) -> Result<()> {
    let of_node = site.nodes[1].data_dir().join("agent/pki/client.pem");
    let (tls, of_admin) = (site.nodes[0].data_dir().join("server/tls"), site.folder.path().join("admin.pem"));
    fs::write(&of_admin, [fs::read(tls.join("admin.crt"))?, fs::read(tls.join("admin.key"))?].concat())?;
    let url = format!("https://{}:10250/registry/{MANIFEST}", site.nodes[0].host.address);
    for (certificate, expected) in [(Some(&of_node), 200), (Some(&of_admin), 403), (None, 403)] {
        let flags = certificate.into_iter().flat_map(|file| [Path::new("--cert"), file]);
        let status = Curl::on(&site.nodes[1].host, &url).insecure().args(flags).code()?;
        ensure!(status == expected, "{certificate:?}: {status}");
    }
    // The second node has only a copy, which may be outdated.
    let of_copy = format!("https://{}:10250/registry/{MANIFEST}", site.nodes[1].host.address);
    let of_third = site.nodes[2].data_dir().join("agent/pki/client.pem");
    ensure!(Curl::on(&site.nodes[2].host, of_copy).insecure().args([Path::new("--cert"), &of_third]).code()? == 404);
    // This is all that a pod on the host's network can reach of its own node's mirror.
    let hosts = fs::read_to_string(site.nodes[1].data_dir().join("agent/containerd/certs.d/docker.io/hosts.toml"))?;
    let mirror = hosts.split('"').find(|text| text.starts_with("https://127.0.0.1:")).context("no mirror")?;
    let ask = || Curl::on(&site.nodes[1].host, format!("{mirror}/{MANIFEST}")).insecure();
    let key = site.nodes[1].data_dir().join("agent/containerd/mirror.pem");
    ensure!(ask().args([Path::new("--cert"), &key]).code()? == 404);
    ensure!(ask().code().is_err() && ask().args([Path::new("--cert"), &of_node]).code().is_err());
    Ok(())
}

#[test]
fn nodes_fetch_a_layer_from_the_registry_once_and_get_past_peers_that_hang_or_send_wrong_bytes() -> Result<()> {
    let site = Site::start(&[])?;
    let (host, at) = (site.network.host(20)?, site.folder.path());
    let config = json!({"version": "0.1", "storage": {"filesystem": {"rootdirectory": at.join("storage")}}, "http": {"addr": site.registry}});
    fs::write(at.join("registry.yaml"), config.to_string())?;
    let mut serve = host.command(unpacked("docker-registry")?);
    let registry = Process::start(serve.arg("serve").arg(at.join("registry.yaml")), &at.join("registry.log"))?;
    let publish = |name: &str| {
        let image = format!("{}/{name}:1", site.registry);
        let layer = site.build(&image, 1 << 20)?;
        site.ctr(0, &format!("images import {}", at.join("image.tar").display()))?;
        eventually("the image is pushed", WAIT_TIMEOUT, || site.ctr(0, &format!("images push --plain-http {image}")))?;
        until(
            "the image is gone",
            || site.ctr(0, "images list --quiet"),
            |names| {
                let mut own = names.lines().filter(|name| name.contains(&image) || name.starts_with("sha256:"));
                own.find(|name| site.ctr(0, &format!("images remove --sync {name}")).is_ok()).is_none()
            },
        )?;
        anyhow::Ok((image, layer))
    };
    let fetched = |layer: &str, expected: usize| {
        let log = fs::read_to_string(at.join("registry.log"))?;
        let count = log.lines().filter(|line| line.contains("\"GET /v2/") && line.contains(layer)).count();
        ensure!(count == expected, "the layer was fetched {count} times instead of {expected}");
        Ok(())
    };

    let (image, layer) = publish("unshared")?;
    (1..3).try_for_each(|node| site.pull(node, &image))?;
    fetched(&layer, 2)?;

    xebec(&site.nodes[0].kubeconfig(), &["cluster", "settings", "--set", "embedded-registry=true"])?;
    for node in &site.nodes {
        let url = format!("https://{}:10250/registry/v2/a", node.host.address);
        until("the node shares", || Ok(Curl::on(&host, &url).insecure().code()?.to_string()), |code| code == "403")?;
    }
    let (image, layer) = publish("shared")?;
    (0..5).try_for_each(|node| site.pull(node, &image))?;
    fetched(&layer, 1)?;

    let unpublished = format!("{}/unpublished:1", site.registry);
    site.build(&unpublished, 1000)?;
    site.import(&unpublished, 4)?;
    site.pull(3, &unpublished)?;

    let (private, _) = publish("private")?;
    image_of_a_secret_is_not_served(&site, &private)?;

    let (image, layer) = publish("damaged")?;
    site.pull(1, &image)?;
    let blob = site.content(1).join("blobs/sha256").join(&layer);
    fs::write(&blob, vec![0; usize::try_from(blob.metadata()?.len())?])?;
    site.pull(2, &image)?;
    ensure!(fs::read_to_string(site.nodes[2].log())?.contains("has sent wrong bytes"));

    let (image, _) = publish("beside-hung")?;
    let hung = site.nodes[4].process.as_ref().context("no process")?;
    hung.signal("STOP")?;
    site.pull(3, &image).and(hung.signal("CONT"))?;
    let timeouts = fs::read_to_string(site.nodes[3].log())?.matches("shares images does not respond").count();
    ensure!(timeouts == 1, "the pull waited {timeouts} times");

    site.pull(1, &private)?;
    registry.kill()?;
    peer_admits_no_pod_to_the_image_of_a_secret(&site, &private)
}

/// The registry takes any password, but a node cannot know that.
fn image_of_a_secret_is_not_served(site: &Site, image: &str) -> Result<()> {
    let login = format!("--docker-server={} --docker-username=me --docker-password=mine", site.registry);
    site.kubectl.run(&format!("create secret docker-registry login {login}"))?;
    create_pod(&site.kubectl, "holder", image, json!({"nodeName": "n0", "imagePullSecrets": [{"name": "login"}]}))?;
    site.has_event("holder", "Successfully pulled")?;
    let names = site.ctr(0, "images list --quiet")?;
    let (_, digest) = names.lines().find_map(|name| name.split_once("/private@")).context("no digest")?;
    let (node, registry) = (site.nodes[0].host.address, &site.registry);
    let url = format!("https://{node}:10250/registry/v2/private/manifests/{digest}?ns={registry}");
    let of_node = site.nodes[1].data_dir().join("agent/pki/client.pem");
    let status = Curl::on(&site.nodes[1].host, url).insecure().args([Path::new("--cert"), &of_node]).code()?;
    ensure!(status == 404, "{status}");
    Ok(())
}

/// The first node has `image` for a Secret, and the second one for all pods. Pods that start together must not profit from each other's
/// attempts.
fn peer_admits_no_pod_to_the_image_of_a_secret(site: &Site, image: &str) -> Result<()> {
    let (names, prefix) = (site.ctr(1, "images list --quiet")?, image.replace("private:1", "private@"));
    let by_digest = names.lines().find(|name| name.starts_with(&prefix)).context("no digest")?;
    let spec = json!({"nodeName": "n0", "containers": [{"name": "main", "image": by_digest}]});
    let pods = (0..12).map(
        |n| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("stranger-{n}")}, "spec": spec}),
    );
    site.kubectl.run_with(
        "create -f -",
        &json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(pods)}).to_string(),
    )?;
    (0..12).try_for_each(|n| site.has_event(&format!("stranger-{n}"), "the other nodes cannot provide this image"))
}
