//! Tests of reading statistics from cgroup v1 and v2, which are simulated by plain files.

use std::path::Path;

use super::*;

fn write(root: &Path, files: &[(&str, &str)]) {
    for (file, text) in files {
        let path = root.join(file);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        std::fs::write(path, format!("{text}\n")).expect("written");
    }
}

fn group(root: &Path, unified: bool) -> Group {
    let pod = Group::at("/kubepods/podu".into(), |controller, path| {
        let root = if unified { root.to_owned() } else { root.join(controller) };
        root.join(path.trim_start_matches('/'))
    });
    pod.container("c")
}

const V1: &[(&str, &str)] = &[
    ("cpuacct/kubepods/podu/c/cpuacct.usage", "1500000000"),
    ("cpuacct/kubepods/podu/c/cpuacct.stat", "user 100\nsystem 50"),
    ("cpu/kubepods/podu/c/cpu.stat", "nr_periods 20\nnr_throttled 5\nthrottled_time 7000"),
    ("cpu/kubepods/podu/c/cpu.cfs_quota_us", "50000"),
    ("cpu/kubepods/podu/c/cpu.cfs_period_us", "100000"),
    ("cpu/kubepods/podu/c/cpu.shares", "102"),
    ("memory/kubepods/podu/c/memory.usage_in_bytes", "1000"),
    ("memory/kubepods/podu/c/memory.max_usage_in_bytes", "1200"),
    ("memory/kubepods/podu/c/memory.failcnt", "3"),
    ("memory/kubepods/podu/c/memory.limit_in_bytes", "9223372036854771712"),
    (
        "memory/kubepods/podu/c/memory.stat",
        "cache 1\ntotal_cache 500\ntotal_rss 400\ntotal_inactive_file 300\ntotal_pgfault 9",
    ),
    ("memory/kubepods/podu/c/memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 1"),
    ("memory/kubepods/podu/c/cgroup.procs", "12\n13"),
    (
        "blkio/kubepods/podu/c/blkio.throttle.io_service_bytes",
        "8:0 Read 4096\n8:0 Write 512\n8:0 Total 4608\nTotal 4608",
    ),
    ("blkio/kubepods/podu/c/blkio.throttle.io_serviced", "8:0 Read 2\n8:0 Write 1"),
    ("pids/kubepods/podu/c/pids.current", "4"),
    ("pids/kubepods/podu/c/pids.max", "max"),
];

const V2: &[(&str, &str)] = &[
    (
        "kubepods/podu/c/cpu.stat",
        "usage_usec 1500000\nuser_usec 1000000\nsystem_usec 500000\nnr_periods 20\nnr_throttled 5\nthrottled_usec 7",
    ),
    ("kubepods/podu/c/cpu.max", "50000 100000"),
    ("kubepods/podu/c/cpu.weight", "4"),
    ("kubepods/podu/c/memory.current", "1000"),
    ("kubepods/podu/c/memory.peak", "1200"),
    ("kubepods/podu/c/memory.max", "max"),
    ("kubepods/podu/c/memory.events", "low 0\nmax 3\noom 1\noom_kill 1"),
    ("kubepods/podu/c/memory.stat", "anon 400\nfile 500\ninactive_file 300\npgfault 9"),
    ("kubepods/podu/c/cgroup.procs", "12\n13"),
    ("kubepods/podu/c/io.stat", "8:0 rbytes=4096 wbytes=512 rios=2 wios=1 dbytes=0 dios=0"),
    ("kubepods/podu/c/pids.current", "4"),
    ("kubepods/podu/c/pids.max", "max"),
];

#[test]
fn cgroup_v1_and_v2_report_the_same_statistics() {
    for (unified, files, shares) in [(false, V1, 102), (true, V2, 80)] {
        let root = tempfile::tempdir().expect("a directory");
        write(root.path(), files);
        let group = group(root.path(), unified);
        assert_eq!(group.path, "/kubepods/podu/c");
        assert_eq!(group.cpu_time(), Some(1_500_000_000));
        let cpu_stats = CpuStats {
            total: 1_500_000_000,
            user: 1_000_000_000,
            system: 500_000_000,
            quota: Some(50_000),
            period: 100_000,
            shares,
            periods: 20,
            throttled_periods: 5,
            throttled: 7000,
        };
        assert_eq!(group.cpu_stats(), Some(cpu_stats), "{unified}");
        let memory = Memory {
            usage: 1000,
            working_set: 700,
            rss: 400,
            cache: 500,
            page_faults: 9,
            limit_hits: 3,
            oom_kills: 1,
            max_usage: 1200,
            ..Memory::default()
        };
        assert_eq!(group.memory(), Some(memory), "{unified}");
        let disk = Disk { number: "8:0".into(), read_bytes: 4096, written_bytes: 512, reads: 2, writes: 1 };
        assert_eq!(group.disks(), [disk], "{unified}");
        assert_eq!(group.threads(), Some((4, 0)));
        assert_eq!(group.processes(), [12, 13]);
    }
}

#[test]
fn a_removed_cgroup_has_no_stats() {
    let root = tempfile::tempdir().expect("a directory");
    for unified in [false, true] {
        let group = group(root.path(), unified);
        assert_eq!((group.cpu_stats(), group.memory()), (None, None));
        assert!(group.disks().is_empty() && group.processes().is_empty());
    }
}
