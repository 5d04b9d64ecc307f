//! Reads the resource usage of running pods from their cgroups. For pods that the container runtime runs outside those cgroups (in virtual
//! machines), it asks the runtime.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use futures::future::{join, join_all};
use jiff::Timestamp;
use k8s_cri::v1 as cri;
use k8s_openapi::jiff;
use node_core::path_calls::Freshness;
use node_runtime::logs::log_directory;

use super::Provider;
use super::disk_usage::{Pass, Size};
use super::group::{Group, Memory};
use super::process::Process;
use super::running::{Container, Pod, running};
use super::samples::{Counters, MIN_WINDOW, NODE, PODS, Sample};
use super::volumes::{Volume, volumes};
use crate::cgroups::Cgroup;
use crate::host;

/// The size of logs is as recent as the runtime's size of writable layers.
const LOGS_FRESHNESS: Freshness = Freshness { max_age: Duration::from_secs(10), timeout: Duration::from_millis(500) };

/// The running pods, with the sources from which their resource usage is read.
pub struct Usage {
    pub pods: Vec<Pod>,
    pub node: Group,
    pub all_pods: Group,
    /// The processes that are reported as the system containers `kubelet` and `runtime`, each with that name. The system container for all
    /// pods is in `all_pods`.
    pub system: Vec<(&'static str, Process)>,
    /// The container runtime's statistics, by container. They are requested from the runtime only when they are needed.
    runtime: HashMap<String, cri::ContainerStats>,
    /// The volumes of each pod, keyed by pod uid.
    volumes: HashMap<String, Vec<Volume>>,
    /// The size of each container's logs, keyed by container id.
    logs: HashMap<String, Size>,
}

impl Usage {
    /// Lists the running pods from the runtime. With `disks`, also reads their disk usage.
    pub async fn read(provider: &Provider, disks: bool) -> Result<Usage, tonic::Status> {
        let pods = running(provider).await?;
        let is_elsewhere = |pod: &Pod| {
            let mut groups = pod.containers.iter().map(|c| pod.group.container(&c.id));
            groups.any(|group| group.cpu_time().is_none())
        };
        let mut runtime = HashMap::new();
        if disks || pods.iter().any(is_elsewhere) {
            let all = provider.deps.cri.list_container_stats(&[]).await?;
            let id = |stats: &cri::ContainerStats| stats.attributes.as_ref().map(|a| a.id.clone());
            runtime = all.into_iter().filter_map(|s| Some((id(&s)?, s))).collect();
        }
        let cgroups = &provider.deps.cgroups;
        let mut system = vec![("kubelet", Process::own())];
        let listener = Process::listening_at(provider.deps.cri.socket()).await;
        system.extend(listener.map(|process| ("runtime", process)));
        let (volumes, logs) = if disks { join(volumes(provider), logs(&pods)).await } else { Default::default() };
        Ok(Usage {
            volumes,
            logs,
            pods,
            node: Group::new(cgroups, "/".into()),
            all_pods: Group::new(cgroups, cgroups.path(&Cgroup::Pods)),
            system,
            runtime,
        })
    }

    /// Returns the CPU time that a container has used since its creation, in nanoseconds.
    pub fn cpu_time(&self, pod: &Pod, container: &Container) -> Option<u64> {
        let own = pod.group.container(&container.id).cpu_time();
        own.or_else(|| {
            let cpu = self.runtime.get(&container.id)?.cpu?;
            Some(cpu.usage_core_nano_seconds?.value)
        })
    }

    pub fn memory(&self, pod: &Pod, container: &Container) -> Option<Memory> {
        let own = pod.group.container(&container.id).memory();
        own.or_else(|| {
            let memory = self.runtime.get(&container.id)?.memory?;
            let value = |value: Option<cri::UInt64Value>| value.map_or(0, |v| v.value);
            Some(Memory {
                usage: value(memory.usage_bytes),
                working_set: memory.working_set_bytes?.value,
                rss: value(memory.rss_bytes),
                page_faults: value(memory.page_faults),
                major_page_faults: value(memory.major_page_faults),
                ..Memory::default()
            })
        })
    }

    /// Returns the size of the container's writable layer.
    pub fn written(&self, container: &Container) -> Option<Size> {
        let layer = self.runtime.get(&container.id)?.writable_layer.as_ref()?;
        Some(Size { bytes: layer.used_bytes?.value, inodes: layer.inodes_used.map_or(0, |inodes| inodes.value) })
    }

    /// Returns the disk usage of the container's logs.
    pub fn logs(&self, container: &Container) -> Option<Size> {
        self.logs.get(&container.id).copied()
    }

    pub fn volumes(&self, pod: &Pod) -> &[Volume] {
        self.volumes.get(&pod.uid).map_or(&[], Vec::as_slice)
    }

    /// Returns the CPU time that the node has used since the machine started, in nanoseconds.
    pub fn node_time(&self) -> u64 {
        self.node.cpu_time().unwrap_or_else(host::busy_time)
    }

    /// Takes a sample of the cumulative CPU times of the node, of the system containers (keyed by name), of each pod (keyed by UID) and of
    /// each container (keyed by id).
    fn sample(&self) -> Sample {
        let mut counters = Counters::from([(NODE.to_owned(), self.node_time())]);
        let system = self.system.iter().map(|(name, p)| (*name, p.cpu_time()));
        for (name, time) in system.chain([(PODS, self.all_pods.cpu_time())]) {
            counters.extend(time.map(|time| (name.to_owned(), time)));
        }
        for pod in &self.pods {
            let own = pod.group.cpu_time().map(|time| (&pod.uid, time));
            let containers = pod.containers.iter();
            let times = containers.filter_map(|c| Some((&c.id, self.cpu_time(pod, c)?)));
            counters.extend(own.into_iter().chain(times).map(|(key, time)| (key.clone(), time)));
        }
        Sample { at: Timestamp::now(), counters }
    }

    /// Returns two samples of CPU time from which usage rates are computed: the current one and an earlier baseline.
    pub async fn measured(&self, provider: &Provider) -> (Sample, Sample) {
        let now = self.sample();
        provider.samples.keep(now.clone());
        if let Some(before) = provider.samples.baseline(now.at) {
            return (now, before);
        }
        tokio::time::sleep(MIN_WINDOW).await;
        let later = self.sample();
        provider.samples.keep(later.clone());
        (later, now)
    }
}

async fn logs(pods: &[Pod]) -> HashMap<String, Size> {
    let pass = &Pass::new(LOGS_FRESHNESS);
    let mut all = Vec::new();
    for pod in pods {
        for container in &pod.containers {
            let path = Path::new(&log_directory(&pod.namespace, &pod.name, &pod.uid)).join(&container.name);
            all.push(async move { Some((container.id.clone(), pass.measure(&path).await.size?)) });
        }
    }
    join_all(all).await.into_iter().flatten().collect()
}
