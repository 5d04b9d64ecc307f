//! The CPU topology: which CPUs share a core, a socket and a NUMA node. It also selects CPUs that are close to each other for an
//! allocation. It does no I/O except for reading sysfs.
//!
//! Upstream: `pkg/kubelet/cm/cpumanager/topology`, `pkg/kubelet/cm/cpumanager/cpu_assignment.go`.

use std::collections::BTreeMap;
use std::path::Path;

use super::CpuSet;

const SYSFS: &str = "/sys/devices/system";
/// The files that list the CPUs of the root cgroup, in cgroup v2 and v1. In a container, they list fewer CPUs than the machine has.
const ROOT_CPUSETS: [&str; 2] = ["/sys/fs/cgroup/cpuset.cpus.effective", "/sys/fs/cgroup/cpuset/cpuset.cpus"];

/// The CPUs that containers can run on.
pub(crate) fn usable_cpus() -> CpuSet {
    let online = read_list(&Path::new(SYSFS).join("cpu/online"));
    let root = ROOT_CPUSETS.iter().find_map(|p| read_list(Path::new(p)));
    match (online, root) {
        (Some(online), Some(root)) => &online & &root,
        (Some(cpus), None) | (None, Some(cpus)) => cpus,
        (None, None) => {
            let count = std::thread::available_parallelism().map_or(1, usize::from);
            (0..).take(count).collect()
        }
    }
}

fn read_list(path: &Path) -> Option<CpuSet> {
    let cpus: CpuSet = std::fs::read_to_string(path).ok()?.parse().ok()?;
    (!cpus.is_empty()).then_some(cpus)
}

/// The position of one CPU in the topology. A core is identified by its first CPU, since core ids repeat in each socket.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    pub(super) numa_node: u32,
    pub(super) socket: u32,
    pub(super) core: u32,
}

#[derive(Debug, Clone)]
pub(super) struct Topology {
    pub(super) cpus: CpuSet,
    /// Partitions of the CPUs, from coarse to fine: sockets and NUMA nodes in either order, then cores.
    levels: [Vec<CpuSet>; 3],
}

impl Topology {
    pub(super) fn detect() -> Topology {
        Topology::read(Path::new(SYSFS), &usable_cpus())
    }

    /// Reads the topology of `cpus` from sysfs. Where sysfs lacks the data, one socket without hyper-threads is assumed.
    pub(super) fn read(sysfs: &Path, cpus: &CpuSet) -> Topology {
        let nodes = read_list(&sysfs.join("node/online")).unwrap_or_default();
        let of_node = |node| Some((node, read_list(&sysfs.join(format!("node/node{node}/cpulist")))?));
        let nodes: Vec<(u32, CpuSet)> = nodes.iter().filter_map(of_node).collect();
        Topology::new(cpus.iter().map(|cpu| {
            let directory = sysfs.join(format!("cpu/cpu{cpu}/topology"));
            let socket = std::fs::read_to_string(directory.join("physical_package_id"));
            let siblings = read_list(&directory.join("thread_siblings_list"));
            let node = nodes.iter().find(|(_, cpus)| cpus.contains(cpu));
            let place = Place {
                numa_node: node.map_or(0, |(id, _)| *id),
                socket: socket.map_or(0, |id| id.trim().parse().unwrap_or(0)),
                core: siblings.and_then(|s| s.iter().next()).unwrap_or(cpu),
            };
            (cpu, place)
        }))
    }

    pub(super) fn new(places: impl Iterator<Item = (u32, Place)>) -> Topology {
        let places: Vec<(u32, Place)> = places.collect();
        let partition = |key: fn(&Place) -> u32| -> Vec<CpuSet> {
            let mut groups: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
            for (cpu, place) in &places {
                groups.entry(key(place)).or_default().push(*cpu);
            }
            groups.into_values().map(CpuSet::from_iter).collect()
        };
        let (mut outer, mut inner) = (partition(|p| p.numa_node), partition(|p| p.socket));
        if outer.len() > inner.len() {
            std::mem::swap(&mut outer, &mut inner);
        }
        Topology { cpus: places.iter().map(|(cpu, _)| *cpu).collect(), levels: [outer, inner, partition(|p| p.core)] }
    }

    fn cores(&self) -> &[CpuSet] {
        &self.levels[2]
    }

    /// Returns the number of CPUs per core, rounded down if cores differ.
    pub(super) fn cpus_per_core(&self) -> usize {
        (self.cpus.len() / self.cores().len().max(1)).max(1)
    }

    /// Returns the CPUs in `cpus` whose sibling threads are all in `cpus` too.
    pub(super) fn whole_cores(&self, cpus: &CpuSet) -> CpuSet {
        let whole = self.cores().iter().filter(|core| core.is_subset(cpus));
        whole.flat_map(CpuSet::iter).collect()
    }

    /// Chooses `count` of the `free` CPUs: whole sockets and NUMA nodes first, then whole cores, then single threads. Returns `None` if too
    /// few are free.
    pub(super) fn take(&self, free: &CpuSet, count: usize) -> Option<CpuSet> {
        let mut taken = CpuSet::default();
        for depth in 0..self.levels.len() {
            let left = free - &taken;
            for group in self.fullest_first(&left, depth) {
                if group.is_subset(&left) && (&taken | group).len() <= count {
                    taken = &taken | group;
                }
            }
        }
        let left = free - &taken;
        let cores = self.fullest_first(&left, self.levels.len() - 1);
        let threads = cores.into_iter().flat_map(CpuSet::iter);
        let threads = threads.filter(|cpu| left.contains(*cpu));
        let taken: CpuSet = taken.iter().chain(threads).take(count).collect();
        (taken.len() == count).then_some(taken)
    }

    /// Returns the CPU groups (such as sockets or cores) of the topology level `depth` that have a CPU in `free`. They are sorted level by
    /// level from the top, the group with the fewest free CPUs first, so that other groups stay entirely free.
    fn fullest_first(&self, free: &CpuSet, depth: usize) -> Vec<&CpuSet> {
        let rank = |cpu: u32| -> Vec<(usize, usize)> {
            let position = |level: &Vec<CpuSet>| {
                let index = level.iter().position(|group| group.contains(cpu))?;
                Some(((&level[index] & free).len(), index))
            };
            self.levels[..=depth].iter().filter_map(position).collect()
        };
        let ranked = self.levels[depth].iter().filter_map(|group| {
            let first = group.iter().find(|cpu| free.contains(*cpu))?;
            Some((rank(first), group))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by(|a, b| a.0.cmp(&b.0));
        ranked.into_iter().map(|(_, group)| group).collect()
    }
}
