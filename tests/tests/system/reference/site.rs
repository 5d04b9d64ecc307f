//! The machines of the reference cluster: three masters that are nodes too, and two agents. Each runs Debian with systemd.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::probe::{Nodes, Probe};
use tests::{FreshMachine, Kubectl, Network, binary, cache, eventually, example_images, kubectls, output, ready_nodes};

use super::findings::{Incident, errors};
use super::{Settings, TIMEOUT, programs};

pub const MASTERS: [&str; 3] = ["master-1", "master-2", "master-3"];
/// The name of the test cluster's only node without a taint.
pub const WORKER: &str = "worker";
pub const FULL: &str = "full";
pub const MACHINES: [&str; 5] = [MASTERS[0], MASTERS[1], MASTERS[2], WORKER, FULL];

/// The last byte of the masters' virtual IP in the machines' network.
const API_VIP: u8 = 99;
const POOL: [u8; 2] = [200, 219];
pub const ECHO_ADDRESS: u8 = 210;
pub const DATABASE_ADDRESS: u8 = 211;

/// The path of the binary under test on the first master.
pub const BUILD: &str = "/root/build";
const KUBECONFIG: &str = "/root/kubeconfig";
const IMAGES: &str = "/var/lib/xebec/agent/images";
/// The path of the log with the output of all starts of a machine's service. Unlike the journal, it can be read while the machine is off.
const LOG: &str = "/var/log/xebec.log";

pub struct Site {
    pub machines: BTreeMap<&'static str, FreshMachine>,
    /// A client that connects to the masters' virtual IP.
    pub kubectl: Kubectl,
    /// The version of the binary under test.
    version: String,
    /// The number of error lines in each machine's log that the test has already reported as incidents, keyed by machine name.
    reported_errors: BTreeMap<&'static str, usize>,
    pub directory: tempfile::TempDir,
    pub network: Network,
}

/// Returns the version of a binary.
pub fn version(program: &Path) -> Result<String> {
    let printed = output(Command::new(program).arg("--version"))?;
    Ok(printed.trim().trim_start_matches("xebec ").to_owned())
}

/// Returns the name of Xebec's systemd service on the machine `name`, which is `xebec-server` or `xebec-agent`.
pub fn service(name: &str) -> String {
    format!("xebec-{}", role(name))
}

fn role(name: &str) -> &'static str {
    if MASTERS.contains(&name) { "server" } else { "agent" }
}

impl Site {
    pub fn start(settings: &Settings) -> Result<Self> {
        let network = Network::new()?;
        let mut machines = BTreeMap::new();
        for (last, name) in (11..).zip(MACHINES) {
            let root = cache().context("no home")?.join("reference/root");
            let machine = FreshMachine::boot_from(&root, network.host(last)?, name)?;
            prepare(&machine, name, settings)?;
            machines.insert(name, machine);
        }
        let first = &machines[MASTERS[0]];
        fs::copy(&settings.build, first.path(BUILD))?;
        first.allow_ssh_to(&machines.values().collect::<Vec<_>>())?;
        let program = kubectls().pop().context("no kubectl")?;
        let site = Self {
            kubectl: Kubectl::new(program, first.path(KUBECONFIG)),
            version: version(&settings.build)?,
            reported_errors: BTreeMap::new(),
            directory: tempfile::tempdir()?,
            machines,
            network,
        };
        for (number, name) in (1..).zip(MACHINES) {
            let (role, flags) = (role(name), site.flags(name)?.join(" "));
            site.machines[name].run(&format!("./xebec install {role} {flags}"))?;
            ready_nodes(&site.kubectl, number)?;
        }
        site.machines.values().try_for_each(wait_for_images)?;
        Ok(site)
    }

    fn flags(&self, name: &str) -> Result<Vec<String>> {
        let vip = self.network.address(API_VIP);
        let mut flags = Vec::new();
        if name != WORKER {
            flags.push(format!("--node-taint=dedicated={name}:NoSchedule"));
        }
        if name == MASTERS[0] {
            flags.push(format!("--write-kubeconfig={KUBECONFIG}"));
        } else {
            let token = self.xebec(&format!("token create --role={}", role(name)))?;
            let is_master = MASTERS.contains(&name);
            let flag = if is_master { "join" } else { "server" };
            flags.push(format!("--{flag}=https://{vip}:6443"));
            flags.push(format!("--token='{}'", token.trim()));
        }
        if MASTERS.contains(&name) {
            let [first, last] = POOL.map(|last| self.network.address(last));
            flags.extend([
                format!("--api-vip={vip}"),
                format!("--load-balancer-pool={first}-{last}"),
                "--ingress-controller=traefik".to_owned(),
            ]);
        }
        Ok(flags)
    }

    /// Runs the installed `xebec` on the first master.
    pub fn xebec(&self, arguments: &str) -> Result<String> {
        self.machines[MASTERS[0]].run(&format!("xebec {arguments}"))
    }

    /// Returns a probe that runs `program` outside the machines, because each of them loses power in turn.
    pub fn probe(&self, program: &Path) -> Result<Probe> {
        let kubeconfig = self.kubectl.kubeconfig();
        let mut status = Command::new(program);
        status.args(["status", "--output=json", "--kubeconfig"]).arg(kubeconfig);
        // It leaves out the full node, which takes minutes to start its pods after a boot.
        let tolerations = MASTERS.map(|name| json!({"key": "dedicated", "value": name})).into();
        Probe::new(kubeconfig, status, Nodes::Real { tolerations })
    }

    pub fn power_cycle(&mut self, name: &str) -> Result<()> {
        let machine = self.machines.get_mut(name).context("no such machine")?;
        machine.power_cycle(&self.network)
    }

    pub fn leader(&self) -> Result<&'static str> {
        eventually("a master leads", TIMEOUT, || {
            let members = self.xebec("member list")?;
            let line = members.lines().find(|line| line.contains(" leader "));
            let leader = line.and_then(|line| MASTERS.into_iter().find(|name| line.contains(name)));
            leader.context(members.clone())
        })
    }

    /// Waits until every machine's own health check passes, and `xebec status` too.
    pub fn wait_until_healthy(&self) -> Result<()> {
        for (name, machine) in &self.machines {
            eventually(&format!("{name} is healthy"), TIMEOUT, || {
                machine.run("curl -sSm10 --fail-with-body http://127.0.0.1:10248/healthz")
            })?;
        }
        eventually("the cluster is healthy", TIMEOUT, || {
            let status = self.xebec("status")?;
            let members = self.xebec("member list")?;
            ensure!(!members.contains("learner"), "{status}{members}");
            Ok(())
        })
    }

    /// Returns the errors that the binary under test has logged since the last call.
    pub fn logged_errors(&mut self) -> Result<Vec<Incident>> {
        let mut incidents = Vec::new();
        for (name, machine) in &self.machines {
            let log = fs::read_to_string(machine.path(LOG))?;
            let all = errors(&log, &self.version);
            let reported = self.reported_errors.insert(name, all.len()).unwrap_or(0);
            incidents.extend(all[reported..].iter().map(|line| Incident {
                subject: format!("the log of {name}"),
                what: (*line).to_owned(),
                depends_on: Vec::new(),
            }));
        }
        Ok(incidents)
    }

    /// Saves the machines' logs, and a listing of all pods and Events, in the folder `reference` of Cargo's target directory.
    fn keep_logs(&self) -> Result<()> {
        let binary = binary()?;
        let target = binary.ancestors().nth(2).context("target/PROFILE/xebec")?;
        let folder = target.join("reference");
        fs::create_dir_all(&folder)?;
        for name in MACHINES {
            let log = self.machines[name].path(LOG);
            fs::copy(log, folder.join(format!("{name}.log")))?;
        }
        let objects = "get pods,events -A -o wide --request-timeout=20s";
        fs::write(folder.join("objects.txt"), self.kubectl.run(objects)?)?;
        Ok(())
    }
}

/// Prepares a machine for installation. It copies the Xebec binary that is installed first, the container images and `/etc/resolv.conf` to
/// the machine, and directs the service's output to a log file.
fn prepare(machine: &FreshMachine, name: &str, settings: &Settings) -> Result<()> {
    fs::copy(settings.first(), machine.path("/root/xebec"))?;
    fs::copy("/etc/resolv.conf", machine.path("/etc/resolv.conf"))?;
    machine.run(&format!(
        "mkdir -p {IMAGES} /etc/systemd/system/xebec-.service.d
        printf '[Service]\\nStandardOutput=append:{LOG}\\n' >/etc/systemd/system/xebec-.service.d/log.conf"
    ))?;
    // The archives are numbered, because those of further programs can have the same names as ours.
    let archives = [vec![example_images()?], programs::images(name, settings)?].concat();
    for (number, archive) in archives.iter().enumerate() {
        fs::copy(archive, machine.path(&format!("{IMAGES}/{number}.tar")))
            .with_context(|| archive.display().to_string())?;
    }
    Ok(())
}

/// Waits until a machine has imported its images, because a node starts pods while it is still importing large archives.
fn wait_for_images(machine: &FreshMachine) -> Result<()> {
    let archives = fs::read_dir(machine.path(IMAGES))?.count();
    eventually("the images are imported", TIMEOUT, || {
        let log = fs::read_to_string(machine.path(LOG))?;
        let imported = log.matches("imported archive=").count();
        ensure!(imported >= archives, "{imported} of {archives}");
        Ok(())
    })
}

impl Drop for Site {
    fn drop(&mut self) {
        if let Err(error) = self.keep_logs() {
            eprintln!("keeping the logs: {error:#}");
        }
    }
}
