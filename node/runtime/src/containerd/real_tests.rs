//! Integration tests of the node's parts on the machine's own containerd: images, pods, the network, a Service, DNS, and killed processes.
//!
//! Everything happens in a network namespace and a temporary directory of its own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use health::Health;
use k8s_cri::v1 as cri;
use node_io::Process;
use node_network::testbed::{self, Namespace, NetworkConfig, missing};
use node_network::{ServiceCache, ServiceInfo, SliceInfo};
use rustix::process::Signal;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::config::Plugins;
use super::{Api, Containerd, Options, ctr, remove_state, snapshotter};
use crate::container_runtime::Runtime;
use crate::containerd::PAUSE_IMAGE;
use crate::cri::Cri;

const IMAGE: &str = "docker.io/library/xebec-example:1";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn script() -> PathBuf {
    let manifest = std::env::var("CARGO_MANIFEST_DIR").expect("cargo runs the tests");
    Path::new(&manifest).join("../../scripts/build-example-image.sh")
}

fn network_config(agent_dir: &Path) -> NetworkConfig {
    NetworkConfig { cni_results: node_network::CNI_RESULTS.into(), ..testbed::network(agent_dir, &["10.42.0.0/24"]) }
}

struct Pod {
    sandbox: String,
    container: String,
    ip: String,
}

fn sandbox_config(name: &str, logs: &Path) -> cri::PodSandboxConfig {
    cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: name.into(),
            uid: format!("xebec-test-{name}"),
            namespace: "ns".into(),
            attempt: 0,
        }),
        hostname: name.into(),
        log_directory: logs.to_string_lossy().into_owned(),
        dns_config: Some(cri::DnsConfig {
            servers: vec!["10.43.0.10".into()],
            searches: vec!["ns.svc.cluster.local".into()],
            options: vec![],
        }),
        linux: Some(cri::LinuxPodSandboxConfig { cgroup_parent: "/xebec-test".into(), ..Default::default() }),
        ..Default::default()
    }
}

/// Creates and starts a test container in a sandbox, and returns the container's id.
async fn start(cri: &Cri, sandbox: &str, config: cri::PodSandboxConfig, container: cri::ContainerConfig) -> String {
    let container = create(cri, sandbox, config, container).await;
    cri.start_container(&container).await.expect("it starts");
    container
}

async fn create(cri: &Cri, sandbox: &str, config: cri::PodSandboxConfig, container: cri::ContainerConfig) -> String {
    let image = cri::ImageSpec { image: IMAGE.into(), ..Default::default() };
    let request = cri::CreateContainerRequest {
        pod_sandbox_id: sandbox.into(),
        config: Some(cri::ContainerConfig { image: Some(image), ..container }),
        sandbox_config: Some(config),
    };
    cri.create_container(request).await.expect("a container")
}

fn web(pod: &str) -> cri::ContainerConfig {
    cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: "web".into(), attempt: 0 }),
        log_path: format!("{pod}.log"),
        linux: Some(cri::LinuxContainerConfig::default()),
        ..Default::default()
    }
}

async fn run_pod(cri: &Cri, name: &str, logs: &Path) -> Pod {
    let config = sandbox_config(name, logs);
    let sandbox = cri.run_sandbox(config.clone(), String::new()).await;
    let sandbox = sandbox.expect("a sandbox");
    let container = start(cri, &sandbox, config, web(name)).await;
    let status = cri.sandbox_status(&sandbox).await.expect("status").expect("it exists");
    Pod { sandbox, container, ip: status.network.expect("a pod has a network").ip }
}

async fn exec(cri: &Cri, pod: &Pod, command: &str) -> String {
    let words = ["sh", "-c", command].map(str::to_owned).to_vec();
    let response = cri.exec_sync(&pod.container, words, WAIT_TIMEOUT).await.expect("exec");
    let (out, errors) = (String::from_utf8_lossy(&response.stdout), String::from_utf8_lossy(&response.stderr));
    assert_eq!(response.exit_code, 0, "{command}: {out}{errors}");
    out.into_owned()
}

/// Exercises the runtime calls that resizing and debugging a pod need.
async fn change(cri: &Cri, pod: &Pod, logs: &Path) {
    let resources = cri::LinuxContainerResources {
        memory_limit_in_bytes: 96 << 20,
        cpu_period: 100_000,
        cpu_quota: 20_000,
        ..Default::default()
    };
    let updated = cri.update_container(&pod.container, resources).await;
    updated.expect("the container gets other limits");
    let limits = "cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null || true";
    assert_eq!(exec(cri, pod, limits).await.trim(), "100663296");

    let mut target = cri::NamespaceOption { target_id: pod.container.clone(), ..Default::default() };
    target.set_pid(cri::NamespaceMode::Target);
    let context = cri::LinuxContainerSecurityContext { namespace_options: Some(target), ..Default::default() };
    let look = cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: "look".into(), attempt: 0 }),
        command: vec!["sleep".into(), "4321".into()],
        log_path: "look.log".into(),
        linux: Some(cri::LinuxContainerConfig { security_context: Some(context), ..Default::default() }),
        ..Default::default()
    };
    start(cri, &pod.sandbox, sandbox_config("one", logs), look).await;
    let seen = exec(cri, pod, "ps -o args").await;
    assert!(seen.contains("sleep 4321"), "one sees the other: {seen}");
}

/// Adds two Services with all `pods` as their endpoints to the cache: `ns/web`, which has a cluster IP, and the headless `ns/pods`.
fn services(cache: &ServiceCache, pods: &[Pod]) {
    cache.change(|state| {
        for (name, ip) in [("web", "10.43.0.5"), ("pods", "None")] {
            let service = json!({"metadata": {"namespace": "ns", "name": name},
                "spec": {"clusterIP": ip, "ports": [{"name": "http", "port": 80}]}});
            let service = serde_json::from_value(service).expect("a Service");
            state.apply_service(ServiceInfo::from_api(&service).expect("complete"));
            let endpoints: Vec<_> = pods.iter().map(|pod| json!({"addresses": [pod.ip], "nodeName": "a"})).collect();
            let slice = json!({"metadata": {"namespace": "ns", "name": name, "labels": {"kubernetes.io/service-name": name}},
                "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": endpoints});
            let slice = serde_json::from_value(slice).expect("a slice");
            state.apply_slice(SliceInfo::from_api(&slice).expect("complete"));
        }
    });
}

/// The container runtime tasks that one run of the agent has started, with the handles that the tests need.
struct Agent {
    dir: PathBuf,
    cri: Cri,
    health: Health,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Agent {
    async fn start(dir: &Path) -> Agent {
        let (health, tasks, stop) = Default::default();
        let runtime =
            Runtime::own(dir, node_network::Backend::Auto, Options::default(), &health).expect("a short path");
        runtime.spawn_tasks(&tasks, &stop);
        let ready = tokio::time::timeout(WAIT_TIMEOUT, runtime.ready()).await;
        assert!(ready.is_ok(), "{:?}", health.problems());
        Agent { dir: dir.to_owned(), cri: runtime.cri, health, tasks, stop }
    }

    async fn stop(self) -> PathBuf {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.dir
    }

    fn socket(&self) -> PathBuf {
        self.dir.join("containerd/containerd.sock")
    }

    async fn containerd(&self) -> Process {
        Process::attached(&self.socket()).await.expect("it listens")
    }

    async fn until_healthy(&self) {
        let is_healthy = async || self.health.problems().is_empty() && self.cri.gate().lists_are_complete();
        until("all checks pass", is_healthy).await;
    }

    async fn until_image(&self, name: &str) {
        let is_there = async || {
            let images = Api::new(&self.cri).images().await.unwrap_or_default();
            let in_cri = self.cri.image_status(name).await;
            images.iter().any(|i| i.name == name) && in_cri.is_ok_and(|image| image.is_some())
        };
        until(name, is_there).await;
    }
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(tokio::time::timeout(WAIT_TIMEOUT, wait).await.is_ok(), "{what}");
}

/// Checks that the agent imports an image archive that is put into its folder as a hard link, for which inotify reports no write.
async fn import(agent: &Agent) {
    let archive = agent.dir.join("example.tar");
    let built = Command::new(script()).arg(&archive).status();
    assert!(built.expect("the script runs").success());
    std::fs::create_dir_all(agent.dir.join("images")).expect("a directory");
    std::fs::hard_link(archive, agent.dir.join("images/example.tar")).expect("a link");
    let record = agent.dir.join("containerd/root/xebec-imported.json");
    until("the import is recorded", async || record.exists()).await;
    agent.until_image(IMAGE).await;
    let images = Api::new(&agent.cri).images().await.expect("images");
    let target = images.into_iter().find(|image| image.name == IMAGE).and_then(|image| image.target);
    let pinned = format!("{IMAGE}@{}", target.expect("a manifest").digest);
    let is_found = async || agent.cri.image_status(&pinned).await.is_ok_and(|image| image.is_some());
    until("the image is found by its digest", is_found).await;
    let imported = crate::images::imported_images(&agent.cri).await.expect("images");
    assert!(imported.contains(IMAGE) && !imported.contains(PAUSE_IMAGE), "{imported:?}");
}

async fn remove(cri: &Cri, pods: &[Pod]) {
    for pod in pods {
        // As after a power cut. With containerd 1, the first attempt to stop the sandbox then fails.
        let result = Path::new(node_network::CNI_RESULTS).join(format!("xebec-{}-eth0", pod.sandbox));
        std::fs::File::options().write(true).truncate(true).open(result).expect("a cached CNI result");
        let _ = cri.stop_sandbox(&pod.sandbox).await;
        cri.stop_sandbox(&pod.sandbox).await.expect("the sandbox stops");
        cri.remove_sandbox(&pod.sandbox).await.expect("the sandbox goes");
    }
}

/// Checks that the same containers keep running when containerd is killed, when it is frozen with SIGSTOP, and when its supervisor
/// restarts. Returns the restarted agent.
async fn survive(agent: Agent, pods: &[Pod]) -> Agent {
    let cri = agent.cri.clone();
    let state = async || {
        let status = cri.container_status(&pods[0].container).await;
        let status = status.expect("a response").expect("it exists");
        (status.state(), status.started_at)
    };
    let before = state().await;
    let causes = async || {
        agent.health.changed_from(&[]).await;
        let problems = agent.health.problems().into_iter();
        problems.map(|p| p.to_string()).collect::<String>()
    };
    for (signal, cause) in
        [(Signal::KILL, "runtime: containerd exited"), (Signal::STOP, "runtime: containerd does not respond")]
    {
        let process = agent.containerd().await;
        process.signal(signal);
        let causes = tokio::time::timeout(WAIT_TIMEOUT, causes()).await;
        assert!(causes.expect("a check fails").contains(cause));
        let ended = tokio::time::timeout(WAIT_TIMEOUT, process.ended()).await;
        ended.expect("it is killed");
        agent.until_healthy().await;
    }
    let pid = agent.containerd().await.pid();
    let agent = Agent::start(&agent.stop().await).await;
    agent.until_healthy().await;
    assert_eq!(agent.containerd().await.pid(), pid, "it is taken over");
    assert_eq!(state().await, before);

    let remove = ["images", "remove", "--sync", PAUSE_IMAGE, IMAGE];
    ctr(&agent.socket(), &remove).await.expect("removed");
    agent.until_image(PAUSE_IMAGE).await;
    agent.until_image(IMAGE).await;
    agent
}

/// Checks that the agent recovers containers that containerd's CRI plugin no longer lists. The test simulates a full disk: when containerd
/// starts, it cannot write a container's status file, so the CRI plugin leaves that container out of its lists.
async fn lose_containers(agent_dir: PathBuf) {
    let agent = Agent::start(&agent_dir).await;
    import(&agent).await;
    testbed::configure(&network_config(&agent_dir)).await.expect("network");
    let pod = run_pod(&agent.cri, "three", &agent_dir).await;
    let containers = agent_dir.join("containerd/root/io.containerd.grpc.v1.cri/containers");
    let make_unwritable = |id: &str| {
        std::fs::remove_dir_all(containers.join(id)).expect("removed");
        std::fs::write(containers.join(id), "").expect("a file instead of the directory");
    };
    let process = agent.containerd().await;
    agent.stop().await;
    process.terminate().await;

    // A client that does not notice creates the container again. Then containerd refuses to start.
    make_unwritable(&pod.container);
    let unsupervised = Containerd::new(&agent_dir, Options::default(), &Health::default()).expect("a short path");
    let (process, _) = unsupervised.spawn(Plugins::WithCri).expect("it starts");
    let cri = Cri::new(&unsupervised.socket().to_string_lossy());
    until("CRI responds", async || cri.version().await.is_ok()).await;
    let config = sandbox_config("three", &agent_dir);
    let second = cri::ContainerConfig { command: vec!["sleep".into(), "4321".into()], ..web("three") };
    let second = start(&cri, &pod.sandbox, config, second).await;
    process.terminate().await;
    std::fs::remove_file(containers.join(&pod.container)).expect("writable again");
    let agent = Agent::start(&agent_dir).await;
    agent.until_healthy().await;
    let api = Api::new(&agent.cri);
    let live = api.live_tasks().await.expect("tasks");
    assert_eq!(live, [pod.sandbox.clone(), second.clone()].into());

    // One that no restart can load is removed before another may take its name.
    make_unwritable(&second);
    agent.containerd().await.signal(Signal::KILL);
    agent.health.changed_from(&[]).await;
    agent.until_healthy().await;
    let live = api.live_tasks().await.expect("tasks");
    assert_eq!(live, [pod.sandbox.clone()].into());

    // What a start leaves that is cancelled: a task of which CRI knows nothing.
    let config = sandbox_config("three", &agent_dir);
    let third = create(&agent.cri, &pod.sandbox, config, web("three")).await;
    let behind_cri = ["tasks", "start", "--detach", "--null-io", &third];
    ctr(&agent.socket(), &behind_cri).await.expect("a task");
    super::recovery::remove_container(&agent.cri, &third).await.expect("removed");
    assert_eq!(api.live_tasks().await.expect("tasks"), live);
    remove(&agent.cri, &[pod]).await;
    agent.stop().await;
}

async fn road(agent_dir: PathBuf) {
    let network = network_config(&agent_dir);
    let agent = Agent::start(&agent_dir).await;
    import(&agent).await;
    let stop = CancellationToken::new();
    let cache = Arc::new(ServiceCache::empty());
    testbed::configure(&network).await.expect("network");
    let cri = agent.cri.clone();
    let mut pods = Vec::new();
    for name in ["one", "two"] {
        pods.push(run_pod(&cri, name, &agent_dir).await);
    }
    services(&cache, &pods);
    let dns = testbed::serve_dns(network.cluster_dns[0], cache.clone(), stop.clone());
    let dns = tokio::spawn(dns);
    let proxy = tokio::spawn(testbed::run_proxy(network, cache));
    // The proxy's first transaction is awaited by polling until a pod responds.
    let responses = exec(
        &cri,
        &pods[0],
        "until timeout 2 wget -q -O /dev/null http://web/; do :; done
         for i in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20; do
             timeout 5 wget -q -O - http://web.ns.svc.cluster.local/cgi-bin/whoami
         done",
    )
    .await;
    assert!(responses.contains("pod one") && responses.contains("pod two"), "spread over both: {responses}");
    assert!(responses.contains("version 1"), "{responses}");
    let found = exec(&cri, &pods[1], "nslookup pods.ns.svc.cluster.local").await;
    assert!(pods.iter().all(|pod| found.contains(&pod.ip)), "{found}");
    change(&cri, &pods[0], &agent_dir).await;
    let agent = survive(agent, &pods).await;
    exec(&cri, &pods[1], "timeout 5 wget -q -O - http://web/").await;
    remove(&cri, &pods).await;
    stop.cancel();
    dns.await.expect("no panic").expect("no error");
    assert!(!proxy.is_finished());
    agent.stop().await;
}

/// A guard that cleans up what a failed test leaves behind.
struct Cleanup(PathBuf);

impl Drop for Cleanup {
    fn drop(&mut self) {
        let socket = self.0.join("containerd/containerd.sock");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            if tokio::net::UnixStream::connect(&socket).await.is_err() {
                return;
            }
            let cri = Cri::new(&format!("unix://{}", socket.display()));
            for sandbox in cri.list_sandboxes(&[]).await.unwrap_or_default() {
                let _ = cri.stop_sandbox(&sandbox.id).await;
                let _ = cri.remove_sandbox(&sandbox.id).await;
            }
            if let Some(process) = Process::attached(&socket).await {
                process.terminate().await;
            }
        });
        let _ = remove_state(&self.0);
    }
}

fn on_a_node<F: Future<Output = ()> + 'static>(test: fn(PathBuf) -> F) {
    let needed = ["containerd", "runc", "ctr", "nft", "ip", "busybox"];
    if let Some(reason) = missing(&needed) {
        testbed_core::skip::because(reason);
        return;
    }
    let dir = tempfile::tempdir().expect("temporary directory");
    let agent_dir = dir.path().to_owned();
    let _cleanup = Cleanup(agent_dir.clone());
    let node = Namespace::new();
    node.block_on(move || test(agent_dir));
}

#[test]
fn two_pods_talk_through_a_service_and_keep_running_when_containerd_is_killed() {
    on_a_node(road);
}

#[test]
fn containers_that_containerd_cannot_load_do_not_block_the_runtime() {
    on_a_node(lose_containers);
}

#[test]
fn containerd_does_not_load_its_restart_plugin_under_any_name() {
    on_a_node(|agent_dir| async move {
        let agent = Agent::start(&agent_dir).await;
        let plugins = ctr(&agent.socket(), &["plugins", "list"]).await.expect("a list");
        let has = |id: &str| plugins.lines().any(|line| line.split_whitespace().nth(1) == Some(id));
        assert!(has("cri") && !has("restart"), "{plugins}");
        agent.stop().await;
    });
}

#[test]
fn containerd_snapshotter_is_chosen_according_to_the_file_system_type() {
    if let Some(reason) = missing(&["mount"]) {
        testbed_core::skip::because(reason);
        return;
    }
    let dir = tempfile::tempdir().expect("temporary directory");
    let shell = |script: &str| {
        let mut command = Command::new("sh");
        let status = command.args(["-ec", script]).current_dir(&dir).status();
        assert!(status.expect("a shell").success(), "{script}");
    };
    shell(
        "mkdir disk; mount -t tmpfs tmpfs disk; cd disk; mkdir lower upper work merged full
         mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged
         mount -t tmpfs -o nr_inodes=1 tmpfs full",
    );
    let found = ["disk/root", "disk/merged/root", "disk/full/root"].map(|root| {
        let root = dir.path().join(root);
        let chosen = snapshotter::choose(&root, None);
        format!("{chosen} {}", snapshotter::recorded(&root).is_some())
    });
    shell("umount --recursive disk");
    assert_eq!(found, ["overlayfs true", "native true", "overlayfs false"]);
}
