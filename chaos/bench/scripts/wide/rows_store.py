"""The scenarios of the store. They prefer etcdctl, because etcd's JSON gateway is a proxy with a cost of its own."""

import json
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from threading import Timer

from . import inputs
from .measure import measure_command
from .servers import TIMEOUT_SECONDS
from .store import EVERYTHING, Store, encode, key
from .trial import Scenario, Trial, expect


def values(trial: Trial[Store]) -> None:
    store, times = trial.server, trial.scaled(10)
    contents = [inputs.noise(number, trial.size * 1000).encode() for number in range(times)]
    trial.each("`etcdctl put`", lambda number: store.etcdctl("put", key(number), stdin=contents[number]), times)
    expect("the value", trial.read("`etcdctl get`", lambda: store.etcdctl("get", key(0), "--print-value-only")).strip(), contents[0])


def replay(store: Store, revision: int, events: int) -> list[bytes]:
    """Returns the lines of that many events. etcdctl prints three for each: the type, the key and the value."""
    with subprocess.Popen(store.etcdctl_line("watch", "--prefix", "/", f"--rev={revision}"), stdout=subprocess.PIPE) as watch:
        timeout = Timer(TIMEOUT_SECONDS, watch.kill)
        timeout.start()
        try:
            return list(islice(watch.stdout or [], 3 * events))
        finally:
            timeout.cancel()
            watch.kill()


def ranges(trial: Trial[Store]) -> None:
    store, size, first = trial.server, trial.size, trial.server.revision() + 1
    store.fill(size)

    def get(flags: str) -> bytes:
        return trial.read(f"`etcdctl get {flags}`", lambda: store.etcdctl("get", "/", *flags.split(), "--write-out=protobuf"))

    expect("the keys", get("--prefix").count(b"/services/"), size)
    expect("the keys", get("--prefix --keys-only").count(b"/services/"), size)
    expect("the keys", get("--prefix --limit=10").count(b"/services/"), 10)
    expect("the last key is listed", key(size - 1).encode() in get("--prefix --sort-by=KEY --order=DESCEND --limit=10"), True)
    expect("the keys", get("--prefix --sort-by=MODIFY --order=DESCEND --limit=10").count(b"/services/"), 10)
    expect("the count", trial.read("count of a prefix, by the gateway", store.count), size)
    listed = trial.read("range of a prefix, by the gateway", lambda: store.send("kv/range", EVERYTHING))
    expect("the keys", len(json.loads(listed)["kvs"]), size)
    lines = trial.read("`etcdctl watch` from an old revision", lambda: replay(store, first, size))
    expect("the watched keys", [line.decode().strip() for line in lines[1::3]], [key(number) for number in range(size)])
    expect("the deleted keys", int(trial.once("`etcdctl del --prefix`", lambda: store.etcdctl("del", "--prefix", "/"))), size)


def leases(trial: Trial[Store]) -> None:
    store = trial.server
    lease = int(store.call("lease/grant", {"TTL": 600})["ID"])
    store.fill(trial.size, lease)
    name = f"{lease:x}"
    renewed = trial.read("`etcdctl lease keep-alive`", lambda: store.etcdctl("lease", "keep-alive", "--once", name))
    expect("the lease is renewed", b"TTL(600)" in renewed, True)
    attached = trial.read("`etcdctl lease timetolive --keys`", lambda: store.etcdctl("lease", "timetolive", "--keys", name))
    expect("the attached keys", attached.count(b"/services/"), trial.size)
    trial.once("`etcdctl lease revoke`", lambda: store.etcdctl("lease", "revoke", name))
    expect("the remaining keys", store.count(), 0)


def locks(trial: Trial[Store]) -> None:
    store = trial.server

    def contend(_: int) -> list[bytes]:
        with ThreadPoolExecutor(trial.size) as pool:
            return list(pool.map(lambda _: store.etcdctl("lock", "/lock", "echo", "held"), range(trial.size)))

    expect("the holders", trial.each("`etcdctl lock`, until each client has held it", contend, 3), [b"held\n"] * trial.size)
    expect("the remaining keys", store.count(), 0)


def users(trial: Trial[Store]) -> None:
    store, password, times = trial.server, inputs.noise(0, 16), trial.scaled(200)
    for name in ("root", "app"):
        store.call("auth/role/add", {"name": name})
        store.call("auth/user/add", {"name": name, "password": password})
        store.call("auth/user/grant", {"user": name, "role": name})
    for number in range(trial.size):
        store.call("auth/role/grant", {"name": "app", "perm": {"permType": "READWRITE", "key": encode(key(number))}})
    store.call("auth/enable", {})
    try:
        output = trial.each("`etcdctl put --user`", lambda _: store.etcdctl(f"--user=app:{password}", "put", key(0), "up"), 3)
        expect("the output", output, b"OK\n")
        token = store.call("auth/authenticate", {"name": "app", "password": password})["token"]
        put = {"key": encode(key(trial.size - 1)), "value": encode("up")}
        trial.each("put with a token, by the gateway", lambda _: store.send("kv/put", put, token), times)
        expect("the value", store.call("kv/range", {"key": put["key"]}, token)["kvs"][0]["value"], put["value"])
    finally:
        store.etcdctl(f"--user=root:{password}", "auth", "disable")
        for name in ("root", "app"):
            store.call("auth/user/delete", {"name": name})
            store.call("auth/role/delete", {"role": name})


def maintenance(trial: Trial[Store]) -> None:
    """Each key has two revisions, of which the compaction removes one."""
    store, snapshot = trial.server, trial.server.folder / f"{trial.name}.snapshot"
    store.fill(trial.size)
    store.fill(trial.size)
    hashes = trial.read("`etcdctl endpoint hashkv`", lambda: store.etcdctl("endpoint", "hashkv", "--write-out=json"))
    expect("there is a hash", "hash" in json.loads(hashes)[0]["HashKV"], True)
    revision = store.revision()
    output = trial.once("`etcdctl compaction --physical`", lambda: store.etcdctl("compaction", "--physical", str(revision)))
    expect("the output", output.decode().strip(), f"compacted revision {revision}")
    trial.once("`etcdctl defrag`", lambda: store.etcdctl("defrag"))
    trial.once("`etcdctl snapshot save`", lambda: store.etcdctl("snapshot", "save", snapshot))
    store.kill()
    trial.record("start of the store after a kill", store.start())
    expect("the keys after the start", store.count(), trial.size)
    store.kill()
    shutil.rmtree(store.data)
    trial.record("restore of a snapshot", measure_command(lambda: store.restore(snapshot)))
    store.start()
    expect("the restored keys", store.count(), trial.size)


SCENARIOS = [
    Scenario(values, 10, 1000, "KB"),
    Scenario(ranges, 100, 50_000, "keys"),
    Scenario(leases, 10, 10_000, "keys"),
    Scenario(locks, 1, 10, "clients"),
    Scenario(users, 1, 300, "permissions"),
    # This one is last, because a restored store has lost its warm-up.
    Scenario(maintenance, 100, 50_000, "keys"),
]
