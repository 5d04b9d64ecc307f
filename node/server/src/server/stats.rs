//! `/stats/summary`: the resource usage of the node, its pods and their containers, in the kubelet's format.
//!
//! `usageNanoCores` is measured over a window that ends now. The window's length is reported beside it, which a kubelet does not do.
//!
//! Upstream: `pkg/kubelet/server/stats`.

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use jiff::tz::Offset;
use k8s_openapi::jiff;
use node_resources::host;
use node_resources::host::{Filesystem, HostMemory, Interface};
use node_resources::stats::disk_usage::Size;
use node_resources::stats::group::{Group, Memory};
use node_resources::stats::samples::{NODE, PODS, Rate, Sample};
use node_resources::stats::volumes::Volume;
use node_resources::stats::{Container, Pod, Usage};
use serde_json::{Value, json};

use super::{Context, error_response};

/// Handles `GET /stats/summary`. With `only_cpu_and_memory=true` it returns a reduced summary.
pub(super) async fn summary(State(context): State<Context>, uri: Uri) -> Response {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let brief = parameters.any(|p| matches!(p, "only_cpu_and_memory=true" | "only_cpu_and_memory=1"));
    let usage = match Usage::read(&context.stats, !brief).await {
        Ok(usage) => usage,
        Err(status) => {
            let message = status.message().to_string();
            return error_response(StatusCode::INTERNAL_SERVER_ERROR, message);
        }
    };
    let (now, before) = usage.measured(&context.stats).await;
    let images = if brief { None } else { context.deps.cri.image_usage().await.ok() };
    let summary = Summary {
        usage: &usage,
        time: rfc3339(now.at),
        now: &now,
        before: &before,
        disk: Filesystem::read(&context.deps.config.data_dir).filter(|_| !brief),
        brief,
    };
    let deps = &context.deps;
    let pods: Vec<Value> = usage.pods.iter().map(|pod| summary.pod(pod)).collect();
    let mut node = summary.node(&deps.config.node_name);
    node["systemContainers"] = summary.system_containers();
    if let Some((bytes, inodes)) = images {
        let path = deps.cri.image_filesystem().await.ok().flatten();
        let disk = path.and_then(|path| Filesystem::read(&path));
        let images = summary.part_of(disk.or(summary.disk), Some(Size { bytes, inodes }));
        node["runtime"] = json!({"imageFs": images, "containerFs": images});
    }
    Json(json!({"node": node, "pods": pods})).into_response()
}

/// Formats a time as the API does: `2026-01-01T00:00:00Z`.
fn rfc3339(at: Timestamp) -> String {
    let at = Offset::UTC.to_datetime(at);
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Formats a time that is given in nanoseconds since 1970 as RFC 3339.
fn since_epoch(nanoseconds: i64) -> String {
    rfc3339(Timestamp::from_nanosecond(nanoseconds.into()).unwrap_or_default())
}

struct Summary<'a> {
    usage: &'a Usage,
    time: String,
    now: &'a Sample,
    before: &'a Sample,
    disk: Option<Filesystem>,
    brief: bool,
}

impl Summary<'_> {
    fn node(&self, name: &str) -> Value {
        let memory = HostMemory::read();
        let rate = self.now.rate(self.before, NODE, 0);
        let mut node = json!({
            "nodeName": name,
            "startTime": rfc3339(host::boot_time().unwrap_or_default()),
            "cpu": self.cpu(self.now.counters.get(NODE).copied(), rate),
            "memory": {
                "time": self.time,
                "availableBytes": memory.total.saturating_sub(memory.working_set),
                "usageBytes": memory.usage,
                "workingSetBytes": memory.working_set,
                "rssBytes": memory.rss,
            },
            "swap": {
                "time": self.time,
                "swapAvailableBytes": memory.swap_total - memory.swap_usage,
                "swapUsageBytes": memory.swap_usage,
            },
        });
        if host::memory_limit().is_some() {
            node["memory"] = self.memory(self.usage.node.memory());
        }
        if !self.brief {
            node["network"] = self.network(&host::interfaces(std::process::id()));
            let used =
                self.disk.map(|disk| Size { bytes: disk.used, inodes: disk.inodes.saturating_sub(disk.inodes_free) });
            node["fs"] = self.filesystem(used);
            let (most, now) = host::processes();
            node["rlimit"] = json!({"time": self.time, "maxpid": most, "curproc": now});
            self.pressures(&mut node, &self.usage.node);
        }
        node
    }

    /// Returns the statistics of the system containers: the agent, the runtime, and all pods together.
    fn system_containers(&self) -> Value {
        let one = |name: &str, started: Option<Timestamp>, memory| {
            let rate = self.now.rate(self.before, name, 0);
            json!({
                "name": name,
                "startTime": rfc3339(started.unwrap_or_default()),
                "cpu": self.cpu(self.now.counters.get(name).copied(), rate),
                "memory": self.memory(memory),
            })
        };
        let mut pods = one(PODS, host::boot_time(), self.usage.all_pods.memory());
        if !self.brief {
            self.pressures(&mut pods, &self.usage.all_pods);
        }
        let processes = self.usage.system.iter();
        let processes = processes.map(|(name, p)| one(name, p.started(), p.memory()));
        processes.chain([pods]).collect()
    }

    fn pod(&self, pod: &Pod) -> Value {
        let containers: Vec<Value> = pod.containers.iter().map(|container| self.container(pod, container)).collect();
        let rate = self.now.rate(self.before, &pod.uid, pod.created_at);
        let memory = pod.group.memory();
        let mut json = json!({
            "podRef": {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid},
            "startTime": since_epoch(pod.created_at),
            "containers": containers,
            "cpu": self.cpu(self.now.counters.get(&pod.uid).copied(), rate),
            "swap": self.swap(memory.as_ref()),
            "memory": self.memory(memory),
        });
        if !self.brief {
            let volumes = self.usage.volumes(pod);
            let written = pod.containers.iter().filter_map(|c| self.usage.written(c));
            let logs = pod.containers.iter().filter_map(|c| self.usage.logs(c));
            let kept = volumes.iter().filter(|v| v.ephemeral).filter_map(|v| v.size);
            let all = written.chain(logs).chain(kept);
            json["ephemeral-storage"] = self.filesystem(Some(all.sum()));
            json["volume"] = volumes.iter().map(|v| self.volume(pod, v)).collect();
            let sandbox = pod.group.container(&pod.sandbox).processes();
            let processes = pod.containers.iter().map(|c| pod.group.container(&c.id).processes().len());
            json["process_stats"] = json!({"process_count": sandbox.len() + processes.sum::<usize>()});
            self.pressures(&mut json, &pod.group);
            if let (false, Some(process)) = (pod.host_network, sandbox.first()) {
                json["network"] = self.network(&host::interfaces(*process));
            }
        }
        json
    }

    fn container(&self, pod: &Pod, container: &Container) -> Value {
        let time = self.now.counters.get(&container.id).copied();
        let rate = self.now.rate(self.before, &container.id, container.created_at);
        let memory = self.usage.memory(pod, container);
        let mut json = json!({
            "name": container.name,
            "startTime": since_epoch(container.created_at),
            "cpu": self.cpu(time, rate),
            "swap": self.swap(memory.as_ref()),
            "memory": self.memory(memory),
        });
        if !self.brief {
            json["rootfs"] = self.filesystem(self.usage.written(container));
            json["logs"] = self.filesystem(self.usage.logs(container));
            self.pressures(&mut json, &pod.group.container(&container.id));
        }
        json
    }

    fn swap(&self, memory: Option<&Memory>) -> Option<Value> {
        let memory = memory?;
        let mut json = json!({"time": self.time, "swapUsageBytes": memory.swap});
        if let Some(limit) = memory.swap_limit {
            json["swapAvailableBytes"] = limit.saturating_sub(memory.swap).into();
        }
        Some(json)
    }

    /// Returns a volume's statistics as JSON for `/stats/summary`. The volume may have a filesystem of its own or share that of the node.
    fn volume(&self, pod: &Pod, volume: &Volume) -> Value {
        let mut json = self.part_of(volume.disk, volume.size);
        json["name"] = volume.name.as_str().into();
        if let Some(claim) = &volume.claim {
            json["pvcRef"] = json!({"name": claim, "namespace": pod.namespace});
        }
        if let Some(message) = &volume.condition_message {
            json["volumeHealthStats"] = json!({"abnormal": !message.is_empty()});
        }
        json
    }

    /// Adds a cgroup's pressure stall information to its usage statistics in `json`.
    fn pressures(&self, json: &mut Value, group: &Group) {
        for resource in ["cpu", "memory", "io"] {
            if let Some(pressure) = group.pressure(resource) {
                json[resource]["time"] = self.time.as_str().into();
                json[resource]["psi"] = pressure.json();
            }
        }
    }

    fn cpu(&self, time: Option<u64>, rate: Option<Rate>) -> Value {
        let mut cpu = json!({"time": self.time});
        if let Some(rate) = rate {
            cpu["usageNanoCores"] = rate.nanocores.into();
            cpu["windowSeconds"] = rate.window.as_secs_f64().into();
        }
        if let Some(time) = time {
            cpu["usageCoreNanoSeconds"] = time.into();
        }
        cpu
    }

    fn memory(&self, memory: Option<Memory>) -> Value {
        let Some(memory) = memory else {
            return json!({"time": self.time});
        };
        let mut json = json!({
            "time": self.time,
            "usageBytes": memory.usage,
            "workingSetBytes": memory.working_set,
            "rssBytes": memory.rss,
            "pageFaults": memory.page_faults,
            "majorPageFaults": memory.major_page_faults,
        });
        if let Some(limit) = memory.limit {
            json["availableBytes"] = limit.saturating_sub(memory.working_set).into();
        }
        json
    }

    fn network(&self, interfaces: &[Interface]) -> Value {
        let one = |i: &Interface| {
            json!({"name": i.name, "rxBytes": i.received.bytes, "rxErrors": i.received.errors,
                "txBytes": i.sent.bytes, "txErrors": i.sent.errors})
        };
        let main = interfaces.iter().find(|i| i.name == "eth0");
        let mut network = main.or(interfaces.first()).map_or_else(|| json!({}), one);
        network["time"] = self.time.as_str().into();
        network["interfaces"] = interfaces.iter().map(one).collect();
        network
    }

    /// Returns the statistics of the node's filesystem as JSON for `/stats/summary`. The used bytes and inodes are taken from `used`.
    fn filesystem(&self, used: Option<Size>) -> Value {
        self.part_of(self.disk, used)
    }

    fn part_of(&self, disk: Option<Filesystem>, used: Option<Size>) -> Value {
        let mut json = json!({"time": self.time});
        if let Some(disk) = disk {
            json["availableBytes"] = disk.available.into();
            json["capacityBytes"] = disk.capacity.into();
            json["inodesFree"] = disk.inodes_free.into();
            json["inodes"] = disk.inodes.into();
        }
        if let Some(used) = used {
            json["usedBytes"] = used.bytes.into();
            json["inodesUsed"] = used.inodes.into();
        }
        json
    }
}
