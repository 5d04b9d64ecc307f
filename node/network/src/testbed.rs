//! Test support: network namespaces, and helpers that run single components of the node's networking in such a namespace. Each namespace is
//! owned by a thread, and is destroyed when that thread ends.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::thread;

use crate::agent::NodeAgent;
pub use crate::dns::serve_here as serve_dns;
use crate::error::NetworkError;
pub use crate::pod_network::{NetworkConfig, configure};
use crate::proxy::{self, HostPort, ProxyConfig, ProxyInputs, ProxyMode};
use crate::services::ServiceCache;

/// Returns a test network configuration for a node with these pod CIDRs. The cluster has the same IP families as `pod_cidrs`. Its pods are
/// in 10.42.0.0/16 and fd42::/56, its Services in 10.43.0.0/16 and fd43::/112, and its DNS is at 10.43.0.10 and fd43::a.
pub fn network(agent_dir: &Path, pod_cidrs: &[&str]) -> NetworkConfig {
    let by_family = |ipv4, ipv6| pod_cidrs.iter().map(move |cidr| if cidr.contains(':') { ipv6 } else { ipv4 });
    let cidr = |text: &str| text.parse().expect("a CIDR");
    let address = |text: &str| text.parse().expect("an address");
    NetworkConfig {
        agent_dir: agent_dir.to_owned(),
        pod_cidrs: pod_cidrs.iter().copied().map(cidr).collect(),
        cluster_cidrs: by_family("10.42.0.0/16", "fd42::/56").map(cidr).collect(),
        service_cidrs: by_family("10.43.0.0/16", "fd43::/112").map(cidr).collect(),
        cluster_dns: by_family("10.43.0.10", "fd43::a").map(address).collect(),
        dns: true,
        cni_results: agent_dir.to_owned(),
        has_bandwidth_plugin: false,
        firewall_rules: true,
    }
}

/// A stub node agent for tests, which ignores every call.
pub(crate) struct NoAgent;

#[dyn_async::dyn_async]
impl NodeAgent for NoAgent {
    async fn update_pod_cidr(&self, _: &str) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        Ok(())
    }
    fn set_redirects(&self, _: &str, _: Vec<HostPort>) {}
    async fn host_network_port_declared(&self, _: u16) {
        std::future::pending().await
    }
    fn record_warning(&self, _: k8s_openapi::api::core::v1::ObjectReference, _: &'static str, _: String) {}
}

/// Runs the nftables Service proxy of a test node named `a` in the caller's network namespace.
pub async fn run_proxy(network: NetworkConfig, services: Arc<ServiceCache>) -> Result<(), NetworkError> {
    let families = network.cluster_cidrs.iter().map(|cidr| crate::IpFamily::of(cidr.addr()));
    let configs = families.map(|family| ProxyConfig::example(ProxyMode::Nftables, family));
    proxy::run(configs.collect(), ProxyInputs::alone(services, Arc::new(NoAgent))).await
}

type Job = Box<dyn FnOnce() + Send>;

/// Returns the reason why a test that needs the kernel and these programs cannot run here, if there is one.
pub fn missing(programs: &[&str]) -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("it must run as root".to_owned());
    }
    programs.iter().find(|program| node_io::find_program(program).is_none()).map(testbed_core::skip::missing_tool)
}

/// A thread in a network namespace of its own.
pub struct Namespace {
    jobs: mpsc::Sender<Job>,
    thread_id: i32,
}

impl Namespace {
    #[expect(clippy::new_without_default, reason = "it starts a thread")]
    pub fn new() -> Namespace {
        let (jobs, queue) = mpsc::channel::<Job>();
        let (ready, is_ready) = mpsc::channel();
        thread::spawn(move || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("a network namespace");
            ready.send(nix::unistd::gettid().as_raw()).expect("the creator waits");
            while let Ok(job) = queue.recv() {
                job();
            }
        });
        let namespace = Namespace { jobs, thread_id: is_ready.recv().expect("the thread lives") };
        namespace.ip("link set lo up");
        namespace
    }

    /// Runs `job` inside the network namespace and returns its result.
    pub fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (result, received) = mpsc::channel();
        let job = Box::new(move || {
            let _ = result.send(job());
        });
        self.jobs.send(job).expect("the thread lives");
        received.recv().expect("the job did not panic")
    }

    /// Runs async code inside the network namespace, on a runtime that stays on the namespace's thread.
    pub fn block_on<F>(&self, make: impl FnOnce() -> F + Send + 'static) -> F::Output
    where
        F: Future,
        F::Output: Send + 'static,
    {
        self.run(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(make())
        })
    }

    /// Runs `ip` with arguments separated by spaces.
    pub fn ip(&self, arguments: &str) {
        let arguments = arguments.to_owned();
        self.run(move || {
            let program = node_io::find_program("ip").expect("checked before");
            let output = Command::new(program).args(arguments.split(' ')).output().expect("ip runs");
            assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
        });
    }

    /// Runs a shell script that must succeed, and gives its output.
    pub fn sh(&self, script: &str) -> String {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("PATH=$PATH:/usr/sbin:/sbin; {script}"));
        let output = self.run(move || command.output()).expect("sh runs");
        let complaint = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{script}: {complaint}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Connects this network namespace to `other` with a veth pair. This end is named `device`, and the end in `other` is named `eth0`.
    pub fn plug(&self, device: &str, other: &Namespace) {
        self.ip(&format!("link add {device} type veth peer name eth0 netns {}", other.thread_id));
        self.ip(&format!("link set {device} up"));
        other.ip("link set eth0 up");
    }
}
