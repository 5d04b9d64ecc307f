//! Reads the machine's capacity and identity: CPUs, memory, disk, names. Linux only.

use std::collections::BTreeMap;
use std::path::Path;

use file_util::disk_space::DiskSpace;

use crate::host;
use crate::host::HostMemory;

/// Facts about the machine that do not change while it runs.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    pub cpus: u64,
    /// The machine's memory in bytes. In a container it is capped at the container's limit.
    pub memory_bytes: u64,
    pub swap_bytes: u64,
    pub disk_bytes: u64,
    /// The memory that is reserved for huge pages, in bytes, keyed by the page size in Kubernetes' notation, such as `2Mi`.
    pub huge_pages: BTreeMap<String, u64>,
    pub machine_id: String,
    pub system_uuid: String,
    pub boot_id: String,
    pub kernel: String,
    pub os_image: String,
    pub architecture: &'static str,
    /// Whether the agent runs in a user namespace other than the initial one.
    pub in_user_namespace: bool,
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default().trim().to_string()
}

impl Machine {
    /// Reads the machine's hardware and operating system information. The disk size is that of the filesystem at `path`.
    pub fn read(path: &Path) -> Machine {
        let uname = nix::sys::utsname::uname().ok();
        let release = read("/etc/os-release");
        let pretty = release.lines().find_map(|l| l.strip_prefix("PRETTY_NAME="));
        let disk = DiskSpace::of(path).ok();
        let machine_id = [read("/etc/machine-id"), read("/var/lib/dbus/machine-id")];
        Machine {
            cpus: crate::cpu_manager::usable_cpus().len() as u64,
            memory_bytes: host::memory_limit().unwrap_or_else(|| HostMemory::read().total),
            swap_bytes: HostMemory::read().swap_total,
            disk_bytes: disk.map_or(0, |d| d.bytes.total),
            huge_pages: huge_pages(),
            machine_id: machine_id.into_iter().find(|id| !id.is_empty()).unwrap_or_default(),
            system_uuid: read("/sys/class/dmi/id/product_uuid"),
            boot_id: read("/proc/sys/kernel/random/boot_id"),
            kernel: uname.map(|u| u.release().to_string_lossy().into_owned()).unwrap_or_default(),
            os_image: pretty.map_or("Linux".into(), |p| p.trim_matches('"').to_string()),
            in_user_namespace: maps_users(&read("/proc/self/uid_map")),
            architecture: match std::env::consts::ARCH {
                "x86_64" => "amd64",
                "aarch64" => "arm64",
                other => other,
            },
        }
    }
}

/// Returns whether the content of a `uid_map` file shows that the process is in a user namespace other than the initial one. The content is
/// empty on a kernel without user namespaces.
fn maps_users(uid_map: &str) -> bool {
    !uid_map.is_empty() && !uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

fn huge_pages() -> BTreeMap<String, u64> {
    let entries = std::fs::read_dir("/sys/kernel/mm/hugepages").into_iter().flatten().flatten();
    let one = |entry: std::fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        let kilobytes: u64 = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let count: u64 = std::fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
        let size = match kilobytes {
            k if k % (1 << 20) == 0 => format!("{}Gi", k >> 20),
            k if k % (1 << 10) == 0 => format!("{}Mi", k >> 10),
            k => format!("{k}Ki"),
        };
        Some((size, count * kilobytes * 1024))
    };
    entries.filter_map(one).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn process_counts_as_in_a_user_namespace_only_if_its_uid_map_does_not_cover_all_uids() {
        for (uid_map, expected) in [
            ("", false),
            ("0          0 4294967295", false),
            ("0     100000      65536", true),
            ("0 1000 1\n1 100000 65536", true),
        ] {
            assert_eq!(super::maps_users(uid_map), expected, "{uid_map}");
        }
    }
}
