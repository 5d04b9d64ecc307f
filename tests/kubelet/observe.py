"""What is compared: a pod's status and Events, its containers' signals, and what they and the host see.

Containers are inspected through /proc, which costs no exec. Ids, addresses and times are replaced by words.
"""

import os
import re
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from pod import STATUS_LISTS, Pod, process

Facts = dict[str, str]
Pairs = Iterator[tuple[str, str]]

VARYING = [
    (re.compile(pattern), word)
    for pattern, word in [
        (r"[0-9a-f]{64}", "ID"),
        (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
        (r"20\d\d-\d\d-\d\dT[\d:.]+Z", "TIME"),
        (r"\.\.20\d\d_[\d_.]+", "..TIME"),
        (r"10\.42\.\d+\.\d+", "POD_IP"),
        (r"kube-api-access-\w+", "kube-api-access"),
        (r"eyJ[\w.-]+", "TOKEN"),
        (r"back-off \d+s", "back-off"),
    ]
]
# Events that depend on the machine's load, or on whether a probe meets a container's end.
CHANCE_EVENTS = re.compile("failed to sync .* cache|not registered|probe errored|Readiness probe failed: $|FailedSync")
PROCESS_FIELDS = ("Uid", "Gid", "Groups", "CapEff", "CapBnd", "NoNewPrivs", "Seccomp")
CGROUP_FILES = {
    "memory": ["memory.limit_in_bytes"],
    "cpu": ["cpu.shares", "cpu.cfs_quota_us"],
    "": ["memory.max", "cpu.weight", "cpu.max"],
}


def observe(pod: Pod) -> Facts:
    pairs = [*status(pod), *journal(pod), *events(pod), *host(pod)]
    for name in pod.containers:
        with suppress(OSError):
            pairs += [(f"sees.{name}.{key}", value) for key, value in inside(process(pod.task(name)))]
    pairs += [(f"timeout.{what}", "yes") for what in pod.timeouts]
    text = "\0".join(part for pair in pairs for part in pair).replace(str(pod.cluster.root), "ROOT")
    text = text.replace(pod.name, "NAME")
    for pattern, word in VARYING:
        text = pattern.sub(word, text)
    parts = text.split("\0")
    return dict(zip(parts[::2], parts[1::2], strict=True))


def flatten(key: str, value: object) -> Pairs:
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from flatten(f"{key}.{name}", inner)
    elif isinstance(value, list):
        for index, inner in enumerate(value):
            yield from flatten(f"{key}.{index}", inner)
    elif value is not None:
        yield key, str(value)


def status(pod: Pod) -> Pairs:
    fields = {key: value for key, value in pod.status.items() if key not in STATUS_LISTS}
    for condition in fields.pop("conditions", []):
        yield f"condition.{condition['type']}", " ".join(condition.get(key, "") for key in ("status", "reason", "message")).strip()
    yield from flatten("status", fields)
    yield from flatten("container", pod.containers)


def journal(pod: Pod) -> Pairs:
    """Containers run side by side, so only the ends of sidecars have an order. No sidecar waits for an ephemeral container."""
    lines = [line.split(" ", 1) for line in pod.journal]
    for name in {name for name, _ in lines}:
        yield f"journal.{name}", ", ".join(what for who, what in lines if who == name)
    if "sidecar" in pod.containers:
        yield "journal.order", ", ".join(who for who, what in lines if what == "TERM" and who != "debug")


def events(pod: Pod) -> Pairs:
    for event in pod.events:
        if not CHANCE_EVENTS.search(f"{event['reason']} {event.get('message', '')}"):
            yield f"event.{event['reason']}.{event['involvedObject'].get('fieldPath', 'pod')}", event["type"]


def host(pod: Pod) -> Pairs:
    directory = Path("/var/lib/kubelet/pods", pod.uid)
    with suppress(OSError):
        for volume in directory.glob("volumes/*/*"):
            yield f"host.{volume.relative_to(directory)}", "exists"
    for line in Path("/proc/mounts").read_text().splitlines():
        if pod.uid in line:
            _, point, kind, *_ = line.split()
            yield f"host.mount{point.split(pod.uid)[-1]}", kind
    if pod.is_deleted():
        yield "host.leftovers", " ".join(map(str, leftovers(pod)))
    yield from files("host.disk", pod.folder / "disk")


def leftovers(pod: Pod) -> list[Path]:
    roots = [Path("/sys/fs/cgroup", controller, "kubepods") for controller in CGROUP_FILES]
    cgroups = [root / qos / f"pod{pod.uid}" for root in roots for qos in ("", "burstable", "besteffort")]
    return [path for path in (Path("/var/lib/kubelet/pods", pod.uid), *cgroups) if path.exists()]


def inside(proc: Path) -> Pairs:
    for variable in filter(None, (proc / "environ").read_text().split("\0")):
        name, _, value = variable.partition("=")
        yield f"env.{name}", value
    for line in (proc / "status").read_text().splitlines():
        name, _, value = line.partition(":")
        if name in PROCESS_FIELDS:
            yield name, " ".join(value.split())
    for name in "cmdline", "oom_score_adj":
        yield name, (proc / name).read_text().replace("\0", " ")
    yield "host-namespaces", " ".join(n for n in ("net", "pid", "ipc", "uts") if (proc / "ns" / n).samefile(f"/proc/self/ns/{n}"))
    for line in (proc / "mountinfo").read_text().splitlines():
        own, kind = line.split(" - ")
        _, _, _, _, point, options, *propagation = own.split()
        yield f"mount{point}", " ".join([kind.split()[0], options, *(word.split(":")[0] for word in propagation)])
    for path in "v", "etc/hosts", "etc/hostname", "etc/resolv.conf", "dev/termination-log":
        yield from files(f"file/{path}", proc / "root" / path)
    yield from cgroups(proc)


def cgroups(proc: Path) -> Pairs:
    for line in (proc / "cgroup").read_text().splitlines():
        _, controllers, path = line.split(":")
        for controller in controllers.split(","):
            own = Path(f"/sys/fs/cgroup/{controller}{path}")
            for name in CGROUP_FILES.get(controller, []):
                if (own / name).exists():
                    yield f"cgroup.{name}", f"{path} {(own / name).read_text().strip()} of {(own.parent / name).read_text().strip()}"


def files(key: str, path: Path) -> Pairs:
    with suppress(FileNotFoundError):
        about = path.lstat()
        if stat.S_ISLNK(about.st_mode):
            yield key, f"-> {os.readlink(path)}"
            return
        content = path.read_text() if stat.S_ISREG(about.st_mode) and about.st_size < 4096 else ""
        yield key, f"{stat.filemode(about.st_mode)} {about.st_uid}:{about.st_gid} {content}"
        if stat.S_ISDIR(about.st_mode):
            for child in path.iterdir():
                yield from files(f"{key}/{child.name}", child)
