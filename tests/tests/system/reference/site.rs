//! The machines of the reference cluster: three masters that are nodes too, and two agents.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::{Kubectl, Machine, Network, binary, eventually, kubectls, ready_nodes, run};

use super::findings::{Incident, errors};
use super::{Settings, TIMEOUT, programs};

pub const MASTERS: [&str; 3] = ["master-1", "master-2", "master-3"];
/// The only node without a taint.
pub const WORKER: &str = "worker";
pub const FULL: &str = "full";
/// In the order of an upgrade.
pub const MACHINES: [&str; 5] = [MASTERS[0], MASTERS[1], MASTERS[2], WORKER, FULL];

/// The last bytes of addresses in the machines' network.
const API_VIP: u8 = 99;
const POOL: [u8; 2] = [200, 219];
pub const ECHO_ADDRESS: u8 = 210;
pub const DATABASE_ADDRESS: u8 = 211;

pub struct Site {
    pub machines: BTreeMap<&'static str, Machine>,
    /// It connects to the masters' virtual IP.
    pub kubectl: Kubectl,
    pub build: PathBuf,
    pub release: PathBuf,
    /// How many bytes of each machine's log were checked, or were written by the last release.
    log_offsets: BTreeMap<&'static str, usize>,
    pub directory: tempfile::TempDir,
    pub network: Network,
}

impl Site {
    pub fn start(settings: &Settings) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let program = kubectls().pop().context("no kubectl")?;
        let mut site = Self {
            machines: BTreeMap::new(),
            kubectl: Kubectl::new(program, directory.path().join("kubeconfig")),
            build: settings.build.clone(),
            release: settings.release.as_ref().unwrap_or(&settings.build).clone(),
            log_offsets: BTreeMap::new(),
            directory,
            network: Network::new()?,
        };
        for (number, name) in (1_u8..).zip(MACHINES) {
            let host = site.network.host(10 + number)?;
            let (role, flags) = site.flags(name, host.address)?;
            let mut machine = Machine::prepare(site.release.clone(), host, role, name, &flags)?;
            for archive in programs::images(name, settings)? {
                machine.provide_image(&archive)?;
            }
            machine.spawn()?;
            site.machines.insert(name, machine);
            ready_nodes(&site.kubectl, number.into())?;
        }
        site.machines.values().try_for_each(wait_for_images)?;
        Ok(site)
    }

    fn flags(&self, name: &str, address: Ipv4Addr) -> Result<(&'static str, Vec<String>)> {
        let vip = self.network.address(API_VIP);
        let join = |flag: &str, role: &str| -> Result<[String; 2]> {
            let token = self.run(&self.release, &format!("token create --role={role}"))?;
            Ok([
                format!("--{flag}=https://{vip}:6443"),
                format!("--token={}", token.trim()),
            ])
        };
        // However full the machine's disk is, no image is collected.
        let mut flags = vec!["--image-gc-high-threshold=100".to_owned()];
        if name != WORKER {
            flags.push(format!("--node-taint=dedicated={name}:NoSchedule"));
        }
        if !MASTERS.contains(&name) {
            flags.extend(join("server", "agent")?);
            return Ok(("agent", flags));
        }
        let [first, last] = POOL.map(|last| self.network.address(last));
        flags.extend([
            format!("--advertise-address={address}"),
            format!("--api-vip={vip}"),
            format!("--load-balancer-pool={first}-{last}"),
            "--ingress-controller=traefik".to_owned(),
        ]);
        if name == MASTERS[0] {
            let kubeconfig = self.kubectl.kubeconfig().display();
            flags.push(format!("--write-kubeconfig={kubeconfig}"));
        } else {
            flags.extend(join("join", "server")?);
        }
        Ok(("server", flags))
    }

    pub fn machine(&mut self, name: &str) -> Result<&mut Machine> {
        self.machines.get_mut(name).context("no such machine")
    }

    /// A command of the binary under test.
    pub fn xebec(&self, arguments: &str) -> Result<String> {
        self.run(&self.build, arguments)
    }

    fn run(&self, program: &Path, arguments: &str) -> Result<String> {
        let mut command = Command::new(program);
        command.args(arguments.split(' ')).arg("--kubeconfig");
        let output = run(command.arg(self.kubectl.kubeconfig()), "")?;
        output.ok().with_context(|| format!("xebec {arguments}"))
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
                let mut curl = machine.host.command("curl");
                curl.args(["-sSm10", "--fail-with-body", "--noproxy", "*"]);
                run(curl.arg("http://127.0.0.1:10248/healthz"), "")?.ok()
            })?;
        }
        eventually("the cluster is healthy", TIMEOUT, || {
            let status = self.xebec("status")?;
            let members = self.xebec("member list")?;
            ensure!(!members.contains("learner"), "{status}{members}");
            Ok(())
        })
    }

    /// Restarts a machine's process with that binary.
    pub fn switch(&mut self, name: &'static str, program: &Path) -> Result<()> {
        let machine = self.machine(name)?;
        machine.process.take().context("not running")?.stop()?;
        if !self.runs_build(name) {
            let length = std::fs::read(self.machines[name].log())?.len();
            self.log_offsets.insert(name, length);
        }
        let machine = self.machine(name)?;
        machine.program = program.to_owned();
        machine.spawn()
    }

    fn runs_build(&self, name: &str) -> bool {
        self.machines[name].program == self.build
    }

    /// The errors that the binary under test has logged since the last call.
    pub fn logged_errors(&mut self) -> Result<Vec<Incident>> {
        let mut incidents = Vec::new();
        for name in MACHINES {
            if !self.runs_build(name) {
                continue;
            }
            let log = std::fs::read(self.machines[name].log())?;
            let offset = self.log_offsets.insert(name, log.len()).unwrap_or(0);
            let new = String::from_utf8_lossy(&log[offset..]);
            incidents.extend(errors(&new).map(|line| Incident {
                subject: format!("the log of {name}"),
                what: line.to_owned(),
                depends_on: Vec::new(),
            }));
        }
        Ok(incidents)
    }

    /// Leaves the machines' logs, the pods and the Events in `reference` below the target directory.
    fn keep_logs(&self) -> Result<()> {
        let binary = binary()?;
        let target = binary.ancestors().nth(2).context("target/PROFILE/xebec")?;
        let folder = target.join("reference");
        std::fs::create_dir_all(&folder)?;
        for (name, machine) in &self.machines {
            std::fs::copy(machine.log(), folder.join(format!("{name}.log")))?;
        }
        let objects = "get pods,events -A -o wide --request-timeout=20s";
        std::fs::write(folder.join("objects.txt"), self.kubectl.run(objects)?)?;
        Ok(())
    }
}

/// A node starts pods while it still imports large archives.
fn wait_for_images(machine: &Machine) -> Result<()> {
    let archives = std::fs::read_dir(machine.data_dir().join("agent/images"))?.count();
    eventually("the images are imported", TIMEOUT, || {
        let log = std::fs::read_to_string(machine.log())?;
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
