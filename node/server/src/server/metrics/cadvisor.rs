//! `/metrics/cadvisor`: the cgroups' statistics, under the names that dashboards and rules for Kubernetes read.
//!
//! One row per metric family. The subjects are the machine, each pod's cgroup, its sandbox (to which the pod's traffic is attributed) and
//! its containers, distinguished by the labels that a kubelet gives them.

use std::path::Path;

use component_metrics::{Kind, Page};
use jiff::Timestamp;
use k8s_openapi::jiff;
use node_resources::host;
use node_resources::host::{Filesystem, HostMemory, Interface, Traffic};
use node_resources::machine::Machine;
use node_resources::stats::group::{CpuStats, Disk, Group, Memory};
use node_resources::stats::{Pod, Pressure, Usage};
use node_runtime::containerd::PAUSE_IMAGE;

use super::text::{Labels, count, seconds};

/// A cgroup with its labels and statistics.
struct CgroupInfo<'a> {
    pod: Option<&'a Pod>,
    container: &'a str,
    image: &'a str,
    /// The value of the cAdvisor metrics' label `name`, which is set only for containers and sandboxes.
    name: &'a str,
    path: String,
    started: i64,
    cpu_stats: Option<CpuStats>,
    memory: Option<Memory>,
    disks: Vec<(String, Disk)>,
    interfaces: Vec<Interface>,
    threads: Option<(u64, u64)>,
    processes: usize,
    /// The pressure stall information for CPU, memory and I/O.
    pressure: [Option<Pressure>; 3],
    /// The device name and usage of the node's disk. It is set only for the root cgroup, since the runtime does not report how much of the
    /// disk each container uses.
    filesystem: Option<(String, Filesystem)>,
}

impl CgroupInfo<'_> {
    fn labels(&self) -> Labels<'_> {
        let of_pod = |field: fn(&Pod) -> &str| self.pod.map_or("", field);
        vec![
            ("container", self.container),
            ("id", &self.path),
            ("image", self.image),
            ("name", self.name),
            ("namespace", of_pod(|p| &p.namespace)),
            ("pod", of_pod(|p| &p.name)),
        ]
    }
}

/// The values of a metric's series, each with its additional labels.
type Values = Vec<(Vec<(&'static str, String)>, f64)>;

fn one(value: Option<f64>) -> Values {
    value.into_iter().map(|value| (Vec::new(), value)).collect()
}

fn cpu_stats(info: &CgroupInfo, value: fn(&CpuStats) -> f64) -> Values {
    one(info.cpu_stats.as_ref().map(value))
}

/// Returns a CPU throttling metric, only for a cgroup that has a CPU limit.
fn throttling(info: &CgroupInfo, value: fn(&CpuStats) -> f64) -> Values {
    let limited = info.cpu_stats.as_ref().filter(|p| p.quota.is_some());
    one(limited.map(value))
}

fn memory(info: &CgroupInfo, value: fn(&Memory) -> u64) -> Values {
    one(info.memory.as_ref().map(|m| count(value(m))))
}

fn disks(info: &CgroupInfo, value: fn(&Disk) -> u64) -> Values {
    let all = info.disks.iter();
    all.map(|(device, disk)| (vec![("device", device.clone())], count(value(disk)))).collect()
}

fn received(info: &CgroupInfo, value: fn(&Traffic) -> u64) -> Values {
    traffic(info, |i| i.received, value)
}

fn sent(info: &CgroupInfo, value: fn(&Traffic) -> u64) -> Values {
    traffic(info, |i| i.sent, value)
}

fn traffic(info: &CgroupInfo, direction: fn(&Interface) -> Traffic, value: fn(&Traffic) -> u64) -> Values {
    let all = info.interfaces.iter();
    all.map(|i| (vec![("interface", i.name.clone())], count(value(&direction(i))))).collect()
}

fn filesystem(info: &CgroupInfo, value: fn(&Filesystem) -> u64) -> Values {
    let found = info.filesystem.iter();
    found.map(|(device, disk)| (vec![("device", device.clone())], count(value(disk)))).collect()
}

/// Returns a pressure metric: the time in which some or all processes were stalled, converted from microseconds to seconds.
fn waits(info: &CgroupInfo, resource: usize, value: fn(&Pressure) -> u64) -> Values {
    let pressure = info.pressure[resource].as_ref();
    one(pressure.map(|p| seconds(value(p) * 1000)))
}

fn faults(info: &CgroupInfo) -> Values {
    let Some(memory) = &info.memory else {
        return Vec::new();
    };
    let both = [("pgfault", memory.page_faults), ("pgmajfault", memory.major_page_faults)];
    let labels = |kind: &str| {
        let scope = ("scope", "hierarchy".to_owned());
        vec![("failure_type", kind.to_owned()), scope]
    };
    both.map(|(kind, value)| (labels(kind), count(value))).into()
}

type Row = (&'static str, Kind, &'static str, fn(&CgroupInfo) -> Values);
use Kind::{Counter, Gauge};

#[rustfmt::skip]
const FAMILIES: &[Row] = &[
    ("container_cpu_usage_seconds_total", Counter, "Cumulative cpu time consumed in seconds.", |s| {
        let total = cpu_stats(s, |p| seconds(p.total));
        total.into_iter().map(|(_, value)| (vec![("cpu", "total".to_owned())], value)).collect()
    }),
    ("container_cpu_user_seconds_total", Counter, "Cumulative user cpu time consumed in seconds.", |s| cpu_stats(s, |p| seconds(p.user))),
    ("container_cpu_system_seconds_total", Counter, "Cumulative system cpu time consumed in seconds.", |s| cpu_stats(s, |p| seconds(p.system))),
    ("container_cpu_cfs_periods_total", Counter, "Number of elapsed enforcement period intervals.", |s| throttling(s, |p| count(p.periods))),
    ("container_cpu_cfs_throttled_periods_total", Counter, "Number of throttled period intervals.", |s| throttling(s, |p| count(p.throttled_periods))),
    ("container_cpu_cfs_throttled_seconds_total", Counter, "Total time duration the container has been throttled.", |s| throttling(s, |p| seconds(p.throttled))),
    ("container_spec_cpu_period", Gauge, "CPU period of the container.", |s| cpu_stats(s, |p| count(p.period))),
    ("container_spec_cpu_quota", Gauge, "CPU quota of the container.", |s| throttling(s, |p| count(p.quota.unwrap_or(0)))),
    ("container_spec_cpu_shares", Gauge, "CPU share of the container.", |s| cpu_stats(s, |p| count(p.shares))),
    ("container_memory_usage_bytes", Gauge, "Current memory usage in bytes, including all memory regardless of when it was accessed", |s| memory(s, |m| m.usage)),
    ("container_memory_working_set_bytes", Gauge, "Current working set in bytes.", |s| memory(s, |m| m.working_set)),
    ("container_memory_rss", Gauge, "Size of RSS in bytes.", |s| memory(s, |m| m.rss)),
    ("container_memory_cache", Gauge, "Number of bytes of page cache memory.", |s| memory(s, |m| m.cache)),
    ("container_memory_swap", Gauge, "Container swap usage in bytes.", |s| memory(s, |m| m.swap)),
    ("container_memory_mapped_file", Gauge, "Size of memory mapped files in bytes.", |s| memory(s, |m| m.mapped_file)),
    ("container_memory_max_usage_bytes", Gauge, "Maximum memory usage recorded in bytes", |s| memory(s, |m| m.max_usage)),
    ("container_memory_failcnt", Counter, "Number of memory usage hits limits", |s| memory(s, |m| m.limit_hits)),
    ("container_oom_events_total", Counter, "Count of out of memory events observed for the container", |s| memory(s, |m| m.oom_kills)),
    ("container_memory_failures_total", Counter, "Cumulative count of memory allocation failures.", faults),
    ("container_spec_memory_limit_bytes", Gauge, "Memory limit for the container.", |s| memory(s, |m| m.limit.unwrap_or(0))),
    ("container_fs_reads_bytes_total", Counter, "Cumulative count of bytes read", |s| disks(s, |d| d.read_bytes)),
    ("container_fs_reads_total", Counter, "Cumulative count of reads completed", |s| disks(s, |d| d.reads)),
    ("container_fs_writes_bytes_total", Counter, "Cumulative count of bytes written", |s| disks(s, |d| d.written_bytes)),
    ("container_fs_writes_total", Counter, "Cumulative count of writes completed", |s| disks(s, |d| d.writes)),
    ("container_fs_usage_bytes", Gauge, "Number of bytes that are consumed by the container on this filesystem.", |s| filesystem(s, |f| f.used)),
    ("container_fs_limit_bytes", Gauge, "Number of bytes that can be consumed by the container on this filesystem.", |s| filesystem(s, |f| f.capacity)),
    ("container_fs_inodes_total", Gauge, "Number of Inodes", |s| filesystem(s, |f| f.inodes)),
    ("container_fs_inodes_free", Gauge, "Number of available Inodes", |s| filesystem(s, |f| f.inodes_free)),
    ("container_network_receive_bytes_total", Counter, "Cumulative count of bytes received", |s| received(s, |t| t.bytes)),
    ("container_network_receive_packets_total", Counter, "Cumulative count of packets received", |s| received(s, |t| t.packets)),
    ("container_network_receive_packets_dropped_total", Counter, "Cumulative count of packets dropped while receiving", |s| received(s, |t| t.dropped)),
    ("container_network_receive_errors_total", Counter, "Cumulative count of errors encountered while receiving", |s| received(s, |t| t.errors)),
    ("container_network_transmit_bytes_total", Counter, "Cumulative count of bytes transmitted", |s| sent(s, |t| t.bytes)),
    ("container_network_transmit_packets_total", Counter, "Cumulative count of packets transmitted", |s| sent(s, |t| t.packets)),
    ("container_network_transmit_packets_dropped_total", Counter, "Cumulative count of packets dropped while transmitting", |s| sent(s, |t| t.dropped)),
    ("container_network_transmit_errors_total", Counter, "Cumulative count of errors encountered while transmitting", |s| sent(s, |t| t.errors)),
    ("container_pressure_cpu_waiting_seconds_total", Counter, "Total time duration tasks in the container have waited due to CPU congestion.", |s| waits(s, 0, |p| p.some.total)),
    ("container_pressure_cpu_stalled_seconds_total", Counter, "Total time duration no tasks in the container could make progress due to CPU congestion.", |s| waits(s, 0, |p| p.full.total)),
    ("container_pressure_memory_waiting_seconds_total", Counter, "Total time duration tasks in the container have waited due to memory congestion.", |s| waits(s, 1, |p| p.some.total)),
    ("container_pressure_memory_stalled_seconds_total", Counter, "Total time duration no tasks in the container could make progress due to memory congestion.", |s| waits(s, 1, |p| p.full.total)),
    ("container_pressure_io_waiting_seconds_total", Counter, "Total time duration tasks in the container have waited due to IO congestion.", |s| waits(s, 2, |p| p.some.total)),
    ("container_pressure_io_stalled_seconds_total", Counter, "Total time duration no tasks in the container could make progress due to IO congestion.", |s| waits(s, 2, |p| p.full.total)),
    ("container_processes", Gauge, "Number of processes running inside the container.", |s| one(Some(count(s.processes as u64)))),
    ("container_threads", Gauge, "Number of threads running inside the container", |s| one(s.threads.map(|(now, _)| count(now)))),
    ("container_threads_max", Gauge, "Maximum number of threads allowed inside the container, infinity if value is zero", |s| one(s.threads.map(|(_, most)| count(most)))),
];

/// Renders the whole `/metrics/cadvisor` page.
pub(super) fn page(usage: &Usage, machine: &Machine, data_dir: &Path) -> String {
    let now = Timestamp::now();
    let cgroups = cgroups(usage, data_dir);
    let mut text = Page::default();
    for (name, kind, help, values) in FAMILIES {
        text.family(name, *kind, help);
        for info in &cgroups {
            for (extra, value) in values(info) {
                let mut labels = info.labels();
                labels.extend(extra.iter().map(|(key, value)| (*key, value.as_str())));
                labels.sort_unstable();
                text.series(name, &labels, value, Some(now.as_millisecond()));
            }
        }
    }
    // Without a time of their own: they say when something was.
    let seen = |_: &CgroupInfo| count(now.as_second().unsigned_abs());
    let started = |s: &CgroupInfo| count(s.started.unsigned_abs() / 1_000_000_000);
    type Value<'a> = &'a dyn Fn(&CgroupInfo) -> f64;
    let times: [(&str, &str, Value<'_>); 2] = [
        ("container_last_seen", "Last time a container was seen by the exporter", &seen),
        ("container_start_time_seconds", "Start time of the container since unix epoch in seconds.", &started),
    ];
    for (name, help, value) in times {
        text.family(name, Gauge, help);
        for info in &cgroups {
            text.series(name, &info.labels(), value(info), None);
        }
    }
    machine_metrics(&mut text, machine);
    text.finish()
}

fn machine_metrics(text: &mut Page, machine: &Machine) {
    let labels = [
        ("boot_id", machine.boot_id.as_str()),
        ("machine_id", &machine.machine_id),
        ("system_uuid", &machine.system_uuid),
    ];
    let version = [
        ("cadvisorRevision", ""),
        ("cadvisorVersion", ""),
        ("dockerVersion", ""),
        ("kernelVersion", &machine.kernel),
        ("osVersion", &machine.os_image),
    ];
    let swap = HostMemory::read().swap_total;
    type Series<'a> = (&'a str, &'a str, &'a [(&'a str, &'a str)], u64);
    let all: [Series<'_>; 5] = [
        ("machine_cpu_cores", "Number of logical CPU cores.", &labels, machine.cpus),
        ("machine_memory_bytes", "Amount of memory installed on the machine.", &labels, machine.memory_bytes),
        ("machine_swap_bytes", "Amount of swap memory available on the machine.", &labels, swap),
        ("cadvisor_version_info", "Kernel and system; always 1", &version, 1),
        ("container_scrape_error", "1 if there was an error while getting container metrics, 0 otherwise", &[], 0),
    ];
    for (name, help, labels, value) in all {
        text.family(name, Gauge, help);
        text.series(name, labels, count(value), None);
    }
}

fn cgroups<'a>(usage: &'a Usage, data_dir: &Path) -> Vec<CgroupInfo<'a>> {
    let boot = host::boot_time().map_or(0, |at| at.as_second() * 1_000_000_000);
    let mut root = info(&usage.node, None, boot);
    let memory = HostMemory::read();
    // The root of version 2 has no memory statistics.
    root.memory = Some(Memory {
        usage: memory.usage,
        working_set: memory.working_set,
        rss: memory.rss,
        cache: memory.cache,
        swap: memory.swap_usage,
        limit: Some(memory.total),
        ..root.memory.unwrap_or_default()
    });
    root.interfaces = host::interfaces(std::process::id());
    root.filesystem = Filesystem::read(data_dir).map(|disk| (host::disk_of(data_dir), disk));
    let mut all = vec![root];
    for pod in &usage.pods {
        all.push(info(&pod.group, Some(pod), pod.created_at));
        let group = pod.group.container(&pod.sandbox);
        let mut sandbox = info(&group, Some(pod), pod.created_at);
        (sandbox.name, sandbox.image) = (&pod.sandbox, PAUSE_IMAGE);
        if let (false, Some(process)) = (pod.host_network, group.processes().first()) {
            sandbox.interfaces = host::interfaces(*process);
        }
        all.push(sandbox);
        for container in &pod.containers {
            let group = pod.group.container(&container.id);
            let mut found = info(&group, Some(pod), container.created_at);
            found.memory = usage.memory(pod, container);
            (found.container, found.image) = (&container.name, &container.image);
            found.name = &container.id;
            all.push(found);
        }
    }
    all
}

fn info<'a>(group: &Group, pod: Option<&'a Pod>, started: i64) -> CgroupInfo<'a> {
    let disks = group.disks().into_iter();
    let named = disks.map(|disk| (host::disk_name(&disk.number), disk));
    CgroupInfo {
        pod,
        container: "",
        image: "",
        name: "",
        path: group.path.clone(),
        started,
        cpu_stats: group.cpu_stats(),
        memory: group.memory(),
        disks: named.filter(|(name, _)| !name.is_empty()).collect(),
        interfaces: Vec::new(),
        threads: group.threads(),
        pressure: ["cpu", "memory", "io"].map(|resource| group.pressure(resource)),
        filesystem: None,
        processes: group.processes().len(),
    }
}
