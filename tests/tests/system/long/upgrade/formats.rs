//! Tests that three masters can be upgraded from Xebec 0.4, converted to the store's on-disk format 3, and rolled back again. Clients keep
//! writing, and the masters lose power at each step. A running cluster cannot skip a version, so 0.5 serves in between, while this build
//! converts the data and restores a backup. Needs root.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use tests::{
    Kubectl, Machine, Network, RELEASES, binary, contains, convert_data, eventually, released_at, run, token, xebec,
};

use crate::masters::continuous_backup::{await_backup, prepare, start};

const V0_4: &str = RELEASES[3];
const V0_5: &str = RELEASES[4];
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The time in milliseconds for which the conversion of the store's data format runs before it is killed and the power is cut. There is one
/// value for each of the three masters.
const KILLED_AFTER_MILLIS: [u64; 3] = [20, 80, 300];

/// A point in time, with the test objects and their `xebec history` entries as they were then.
#[derive(Clone)]
struct Moment {
    time: Timestamp,
    seen: Value,
}

/// Applies an object with about 48 KB of data. That is large enough for the store to keep the value only once, in its history, and to refer
/// to it from the key's current row.
fn apply(kubectl: &Kubectl, namespace: &str, kind: &str, name: &str, step: usize) -> Result<()> {
    let data = json!({"a": format!("{step:04}").repeat(12_000)});
    let object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "data": data});
    let line = format!("apply --server-side --validate=false --request-timeout=5s -n {namespace} -f -");
    kubectl.run_with(&line, &object.to_string()).map(drop)
}

/// Writes numbered ConfigMaps through all masters, until the last other clone of `running` is dropped. Returns the numbers of the writes
/// that were acknowledged.
fn load(kubectls: &[Kubectl], running: &Arc<()>) -> Vec<usize> {
    let attempts = (0..).take_while(|_| Arc::strong_count(running) > 1);
    let write = |at: &usize| apply(&kubectls[at % 3], "default", "ConfigMap", &format!("load-{at}"), *at).is_ok();
    attempts.filter(write).collect()
}

/// Returns the test objects in the namespace `kept`, and what `xebec history --diff` shows for that namespace.
fn look(kubectl: &Kubectl) -> Result<Value> {
    let fields = |list: String, pointers: &[&str]| {
        let list: Value = serde_json::from_str(&list)?;
        let items = list["items"].as_array().context("items")?.iter();
        let of = |item: &Value| json!(Vec::from_iter(pointers.iter().map(|at| item.pointer(at))));
        anyhow::Ok(Vec::from_iter(items.map(of)))
    };
    eventually("the objects are read", WAIT_TIMEOUT, || {
        let objects = kubectl.run("get configmap/large secret/large -n kept -o json")?;
        let history = ["history", "-n=kept", "--diff", "--limit=0", "-o=json"];
        Ok(json!([
            fields(objects, &["/metadata/uid", "/metadata/resourceVersion", "/data"])?,
            fields(xebec(kubectl.kubeconfig(), &history)?, &["/id", "/action", "/name", "/diff"])?,
        ]))
    })
}

struct Masters {
    machines: Vec<Machine>,
    moments: Vec<Moment>,
}

impl Masters {
    fn start(network: &Network, old: &Path, backup: &str) -> Result<Self> {
        let (mut machines, mut flags) = (Vec::new(), vec![backup.to_owned()]);
        for number in 0..3 {
            let given = Vec::from_iter(flags.iter().map(String::as_str));
            let mut master = prepare(network, 10 + number, &format!("master-{number}"), &given)?;
            master.add_disk()?;
            master.program = old.to_owned();
            let kubectl = start(&mut master)?;
            if number == 0 {
                kubectl.run("create namespace kept")?;
                let secret = token(&master.kubeconfig(), &["create", "--role=server"])?;
                flags.push(format!("--join=https://{}:6443", master.host.address));
                flags.push(format!("--token={}", secret.trim()));
            }
            machines.push(master);
        }
        await_backup(&machines[0])?;
        Ok(Self { machines, moments: Vec::new() })
    }

    /// Updates the test objects, waits until all masters return the same state, and then records that state with the current time.
    fn write(&mut self) -> Result<()> {
        let step = self.moments.len();
        let kubectl = self.machines[step % 3].kubectl()?;
        for kind in ["ConfigMap", "Secret"] {
            eventually("the object is written", WAIT_TIMEOUT, || apply(&kubectl, "kept", kind, "large", step))?;
        }
        let seen = look(&kubectl)?;
        self.all_show(&seen)?;
        let time = Timestamp::now();
        self.moments.push(Moment { time, seen });
        Ok(())
    }

    fn all_show(&mut self, expected: &Value) -> Result<()> {
        for (at, master) in self.machines.iter_mut().enumerate() {
            ensure!(look(&master.kubectl()?)? == *expected, "master-{at} differs");
        }
        Ok(())
    }

    /// Cuts the power of the masters with the indexes in `which` at the same time, calls `change` for each, and starts them again. It then
    /// makes one more write, and returns the time and state after that write.
    fn restart(&mut self, which: &[usize], change: impl Fn(usize, &mut Machine) -> Result<()>) -> Result<Moment> {
        which.iter().try_for_each(|at| self.machines[*at].kill())?;
        which.iter().try_for_each(|at| self.machines[*at].cut_power())?;
        for at in which {
            change(*at, &mut self.machines[*at])?;
            self.machines[*at].spawn()?;
        }
        let before = self.moments.last().context("no moment")?.seen.clone();
        self.all_show(&before)?;
        self.write()?;
        self.moments.last().cloned().context("no moment")
    }

    fn have_format(&self, format: u32) -> Result<()> {
        for master in &self.machines {
            let store = master.data_dir().join("server/store");
            let identity = std::fs::read_to_string(store.join("store.json"))?;
            contains(&identity, &format!(r#""format": {format}"#))?;
            ensure!(!store.join("lost+found").exists(), "a master was repaired");
        }
        Ok(())
    }
}

/// Rolls `master` back to the program `old`. First checks that `old` refuses to open the data in the new format, and then converts the data
/// twice. The first conversion is killed and followed by a power cut, and the second is followed by a power cut after it has finished.
fn roll_back(at: usize, master: &mut Machine, old: &Path) -> Result<()> {
    master.program = old.to_owned();
    master.spawn()?;
    let mut refused = master.process.take().context("not running")?;
    eventually("0.4 ends", WAIT_TIMEOUT, || refused.ended()?.context("it runs"))?;
    contains(&refused.tail(), "has format 3")?;
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", &format!("{}e-3", KILLED_AFTER_MILLIS[at])]);
    command.arg(binary()?).args(["convert-data", "--to=0.4", "--data-dir"]);
    run(command.arg(master.data_dir()), "")?;
    master.cut_power()?;
    convert_data(master.data_dir(), "0.4")?;
    master.cut_power()
}

/// Upgrades the masters, converts their stores to on-disk format 3, and then rolls them back to the binary `old`. Returns the cluster's
/// recorded state at three points: before the upgrade, while the data is in format 3, and after the rollback.
fn there_and_back(masters: &mut Masters, old: &Path, next: &Path) -> Result<[Moment; 3]> {
    masters.write()?;
    let before = masters.moments[0].clone();
    for at in 0..3 {
        masters.restart(&[at], |_, master| {
            master.program = next.to_owned();
            Ok(())
        })?;
    }
    masters.have_format(1)?;
    for at in 0..3 {
        masters.restart(&[at], |_, master| {
            convert_data(master.data_dir(), "0.5")?;
            master.cut_power()
        })?;
    }
    let compact = masters.restart(&[0, 1, 2], |_, _| Ok(()))?;
    masters.have_format(3)?;
    for at in 0..3 {
        masters.restart(&[at], |at, master| roll_back(at, master, old))?;
    }
    let after = masters.restart(&[0, 1, 2], |_, _| Ok(()))?;
    masters.have_format(1)?;
    Ok([before, compact, after])
}

#[test]
fn objects_history_and_backups_survive_a_storage_format_upgrade_and_its_rollback() -> Result<()> {
    let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
    let (Some(old), Some(next)) = (released_at(V0_4, &directories[0])?, released_at(V0_5, &directories[1])?) else {
        return Ok(());
    };
    let (network, folder) = (Network::new()?, tempfile::tempdir()?);
    let backup = format!("--continuous-backup-dir={}", folder.path().display());
    let mut masters = Masters::start(&network, &old, &backup)?;
    let kubectls: Result<Vec<_>> = masters.machines.iter_mut().map(Machine::kubectl).collect();
    let (kubectls, running) = (kubectls?, Arc::new(()));
    let shared = running.clone();
    let writer = std::thread::spawn(move || load(&kubectls, &shared));
    let moments = there_and_back(&mut masters, &old, &next)?;
    drop(running);
    let acknowledged = writer.join().map_err(|_| anyhow!("the writer panicked"))?;
    ensure!(acknowledged.len() >= 10, "{acknowledged:?}");
    let kubectl = masters.machines[0].kubectl()?;
    let found = kubectl.run("get configmaps -n default -o name")?;
    for number in acknowledged {
        ensure!(found.lines().any(|line| line == format!("configmap/load-{number}")), "load-{number} is lost");
    }
    kubectl.run("create configmap last")?;
    await_backup(&masters.machines[0])?;
    let token = std::fs::read_to_string(masters.machines[0].data_dir().join("server/token"))?;
    let token = format!("--token={}", token.trim());
    drop(masters);
    let programs = [binary()?, old.clone(), old];
    for (number, (moment, program)) in (20..).zip(moments.into_iter().zip(programs)) {
        let mut copy = prepare(&network, number, "copy", &[&backup, &token])?;
        let mut restore = Command::new(&program);
        restore.args(["snapshot", "restore", &format!("--to-time={}", moment.time), &backup, "--data-dir"]);
        run(restore.arg(copy.data_dir().join("server/store")), "")?.ok()?;
        copy.program = program;
        ensure!(look(&start(&mut copy)?)? == moment.seen, "the restore to {} differs", moment.time);
    }
    Ok(())
}
