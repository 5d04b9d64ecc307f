//! Computes the resources that are reserved for the system and for Xebec, and so withheld from pods. Only `pid_capacity` does I/O.
//!
//! Upstream: `pkg/kubelet/cm/node_container_manager_linux.go`, which reserves nothing by default.

use std::collections::BTreeMap;

use node_core::config::{AgentConfig, CpuManagerPolicy, KubeletConfig, Reserved};
use node_core::thresholds::Signal;

use crate::cgroups::root_pid_limit;
use crate::machine::Machine;

const MI: u64 = 1 << 20;
/// The default number of reserved process ids: enough threads for the system, and for the shims of 110 pods.
const DEFAULT_PIDS: u64 = 2000;
/// The default CPU reservation, in millicores, under the CPU manager's static policy. That policy needs one CPU that is never assigned
/// exclusively to a container, and any nonzero amount reserves a whole CPU.
const DEFAULT_STATIC_CPU_MILLIS: u64 = 100;

/// Amounts of CPU, memory, ephemeral storage and process ids, which are the resources that a node can reserve for the system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reserve {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
    pub ephemeral_storage_bytes: u64,
    pub pids: u64,
}

impl Reserve {
    /// Returns the machine's total capacity of each reservable resource.
    pub fn capacity(machine: &Machine) -> Reserve {
        Reserve {
            cpu_millis: machine.cpus * 1000,
            memory_bytes: machine.memory_bytes,
            ephemeral_storage_bytes: machine.disk_bytes,
            pids: pid_capacity(),
        }
    }

    fn named(reserved: &Reserved) -> Reserve {
        let value = |resource| reserved.value(resource).unwrap_or(0);
        Reserve {
            cpu_millis: reserved.cpu_millis().unwrap_or(0),
            memory_bytes: value("memory"),
            ephemeral_storage_bytes: value("ephemeral-storage"),
            pids: value("pid"),
        }
    }

    fn combine(self, other: Reserve, with: fn(u64, u64) -> u64) -> Reserve {
        Reserve {
            cpu_millis: with(self.cpu_millis, other.cpu_millis),
            memory_bytes: with(self.memory_bytes, other.memory_bytes),
            ephemeral_storage_bytes: with(self.ephemeral_storage_bytes, other.ephemeral_storage_bytes),
            pids: with(self.pids, other.pids),
        }
    }

    pub fn without(self, other: Reserve) -> Reserve {
        self.combine(other, u64::saturating_sub)
    }
}

/// `--system-reserved` and `--kube-reserved` as they are in effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reservations {
    pub system: Reserve,
    pub kube: Reserve,
}

/// The error that `--system-reserved` and `--kube-reserved` together leave none of a resource for pods.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "--system-reserved and --kube-reserved reserve {reserved}{unit} of {resource}, and the machine has {capacity}{unit}: reserve less"
)]
pub struct OverReserved {
    resource: &'static str,
    unit: &'static str,
    reserved: u64,
    capacity: u64,
}

impl Reservations {
    pub fn of(config: &AgentConfig, machine: &Machine) -> Reservations {
        let is_master = config.settings.is_some();
        Reservations::new(&config.kubelet, Reserve::capacity(machine), is_master)
    }

    /// Computes the effective reservations. A resource that is in neither `--system-reserved` nor `--kube-reserved` gets a default
    /// reservation. A resource that is in one of them is reserved exactly as by a kubelet.
    pub(crate) fn new(config: &KubeletConfig, capacity: Reserve, is_master: bool) -> Reservations {
        let flags = [&config.system_reserved, &config.kube_reserved];
        let is_named = |resource| flags.iter().any(|flag| flag.value(resource).is_some());
        let [mut system, mut kube] = flags.map(Reserve::named);
        if !is_named("memory") {
            kube.memory_bytes = default_memory(capacity.memory_bytes, is_master);
        }
        if !is_named("pid") {
            kube.pids = DEFAULT_PIDS.min(capacity.pids / 4);
        }
        if !config.reserved_system_cpus.is_empty() {
            system.cpu_millis = config.reserved_system_cpus.len() as u64 * 1000;
            kube.cpu_millis = 0;
        } else if !is_named("cpu") && config.cpu_manager_policy == CpuManagerPolicy::Static {
            kube.cpu_millis = DEFAULT_STATIC_CPU_MILLIS;
        }
        Reservations { system, kube }
    }

    pub fn total(&self) -> Reserve {
        self.system.combine(self.kube, u64::saturating_add)
    }

    /// Returns an error if the system reservations use up all of a resource, so that none is left for pods. All of the CPU may be reserved,
    /// but no more. A capacity that could not be read is not checked.
    pub fn check(&self, capacity: Reserve) -> Result<(), OverReserved> {
        type Row = (&'static str, &'static str, fn(Reserve) -> u64);
        let rows: [Row; 4] = [
            ("cpu", "m", |r| r.cpu_millis),
            ("memory", " bytes", |r| r.memory_bytes),
            ("ephemeral-storage", " bytes", |r| r.ephemeral_storage_bytes),
            ("pid", "", |r| r.pids),
        ];
        for (resource, unit, amount) in rows {
            let (reserved, capacity) = (amount(self.total()), amount(capacity));
            // Pods that request no CPU still run when all of it is reserved.
            let is_too_much = reserved > capacity || reserved == capacity && resource != "cpu";
            if capacity > 0 && is_too_much {
                return Err(OverReserved { resource, unit, reserved, capacity });
            }
        }
        Ok(())
    }
}

/// Returns the default amount of memory, in bytes, that is reserved for the kernel, the system's services, containerd and the agent. On a
/// master it also covers the store and the API server.
///
/// Part of it is proportional to the machine's `capacity`. That part covers what grows with the number of pods: containerd's shims, and the
/// objects in the store.
fn default_memory(capacity: u64, is_master: bool) -> u64 {
    let (base, percent, most) = if is_master { (320 * MI, 8, 2048 * MI) } else { (192 * MI, 4, 1024 * MI) };
    let bytes = (base + capacity / 100 * percent).min(most);
    bytes.min(capacity / 2) / MI * MI
}

/// How many processes and threads the node can have; 0 if that is unknown.
pub(crate) fn pid_capacity() -> u64 {
    let limits = ["pid_max", "threads-max"].map(|name| {
        let text = std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?;
        text.trim().parse::<u64>().ok()
    });
    let limits = limits.into_iter().chain([root_pid_limit()]);
    limits.flatten().min().unwrap_or(0)
}

/// Returns the node's allocatable resources: millicores, bytes of memory, and bytes of disk.
///
/// As for the kubelet, this excludes reservations, eviction thresholds, and the memory in huge pages.
pub fn allocatable(machine: &Machine, config: &AgentConfig) -> (u64, u64, u64) {
    let reserve = Reservations::of(config, machine).total();
    let left = |signal, all: u64, reserved: u64| {
        let threshold = config.kubelet.eviction_hard.of(signal, all);
        all.saturating_sub(reserved).saturating_sub(threshold)
    };
    (
        (machine.cpus * 1000).saturating_sub(reserve.cpu_millis),
        left(Signal::Memory, machine.memory_bytes, reserve.memory_bytes)
            .saturating_sub(machine.huge_pages.values().sum()),
        left(Signal::NodeFs, machine.disk_bytes, reserve.ephemeral_storage_bytes),
    )
}

/// Returns the bytes in huge pages that pods may have, by page size.
pub fn allocatable_huge_pages(machine: &Machine, config: &KubeletConfig) -> BTreeMap<String, u64> {
    let left = |(size, bytes): (&String, &u64)| {
        let name = format!("hugepages-{size}");
        let reserved = [&config.system_reserved, &config.kube_reserved].into_iter().filter_map(|all| all.value(&name));
        (size.clone(), reserved.fold(*bytes, u64::saturating_sub))
    };
    machine.huge_pages.iter().map(left).collect()
}

#[cfg(test)]
mod tests {
    use component_helpers::Quantity;

    use super::*;

    fn machine(memory_mi: u64) -> Reserve {
        Reserve { cpu_millis: 2000, memory_bytes: memory_mi * MI, ephemeral_storage_bytes: 10_000 * MI, pids: 32_768 }
    }

    fn config(system: &[(&str, &str)], kube: &[(&str, &str)]) -> KubeletConfig {
        let reserved = |pairs: &[(&str, &str)]| {
            let one = |(name, text): &(&str, &str)| (name.to_string(), Quantity::parse(text).expect("a quantity"));
            Reserved(pairs.iter().map(one).collect())
        };
        KubeletConfig { system_reserved: reserved(system), kube_reserved: reserved(kube), ..Default::default() }
    }

    /// Checks the default memory reservation for machines of several sizes against the table in docs/resources.md.
    #[test]
    fn default_reserved_memory_grows_with_the_machine_and_leaves_at_least_half_for_pods() {
        for (memory, agent, master) in
            [(256, 128, 128), (1024, 232, 401), (4096, 355, 647), (16_384, 847, 1630), (65_536, 1024, 2048)]
        {
            let reserved = [false, true].map(|is_master| {
                let found = Reservations::new(&config(&[], &[]), machine(memory), is_master);
                assert_eq!(found.check(machine(memory)), Ok(()));
                found.total().memory_bytes / MI
            });
            assert_eq!(reserved, [agent, master], "{memory} Mi");
        }
    }

    #[test]
    fn resource_listed_in_system_reserved_or_kube_reserved_gets_no_default_reservation() {
        let total = |config| Reservations::new(&config, machine(1024), true).total();
        let both = total(config(&[("memory", "10Mi"), ("cpu", "100m")], &[("cpu", "1"), ("ephemeral-storage", "1Gi")]));
        let expected =
            Reserve { cpu_millis: 1100, memory_bytes: 10 * MI, ephemeral_storage_bytes: 1024 * MI, pids: DEFAULT_PIDS };
        assert_eq!(both, expected);
        let none = total(config(&[], &[("memory", "0"), ("pid", "0")]));
        assert_eq!(none, Reserve::default());
    }

    #[test]
    fn reserved_system_cpus_option_overrides_the_cpu_amount_in_kube_reserved() {
        let mut config = config(&[], &[("cpu", "300m")]);
        config.reserved_system_cpus = vec![1];
        let found = Reservations::new(&config, machine(1024), false);
        assert_eq!((found.system.cpu_millis, found.kube.cpu_millis), (1000, 0));
    }

    #[test]
    fn error_for_reserving_all_of_the_nodes_memory_names_the_resource_and_amount() {
        let config = config(&[("memory", "1Mi")], &[("memory", "1Mi")]);
        let error = Reservations::new(&config, machine(2), false).check(machine(2));
        let text = error.expect_err("nothing is left").to_string();
        assert!(text.contains("reserve 2097152 bytes of memory"), "{text}");
    }

    #[test]
    fn reserved_huge_pages_are_not_allocatable() {
        let sizes = |small, large| BTreeMap::from([("2Mi".to_owned(), small * MI), ("1Gi".to_owned(), large * MI)]);
        let machine = Machine { huge_pages: sizes(64, 1024), ..Default::default() };
        let config = config(&[("hugepages-2Mi", "8Mi"), ("hugepages-1Gi", "2Gi")], &[("hugepages-2Mi", "2Mi")]);
        assert_eq!(allocatable_huge_pages(&machine, &config), sizes(54, 0));
    }
}
