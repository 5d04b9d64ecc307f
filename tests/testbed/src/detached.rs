//! A test cluster whose processes outlive the command that started them. Its state is in one directory. Scripts find there the files
//! `NAME.pid` and `NAME.log` for each process, and the data directory `NAME` for each machine.

mod daemon;

use std::fs;
use std::mem::ManuallyDrop;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::flags::api_url;
use crate::host::{Host, NAMESPACES, command_in};
use crate::machine::halt;
use crate::network::{Network, has_link, remove_named};
use crate::plan::{Admin, Plan, Planned, START_TIMEOUT};
use crate::sandbox::ensure_host_is_safe;
use crate::wait::eventually;
use daemon::{Daemon, Launch};

const BRIDGE: &str = "xebec-lan";
const SETUP_FILE: &str = "testbed.json";

/// The flags of `testbed up`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub struct Setup {
    #[command(flatten)]
    plan: Plan,
    /// The binary to run [default: `xebec` beside this program].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// An archive of images that every node imports. May be repeated.
    #[arg(long, value_name = "FILE")]
    images: Vec<PathBuf>,
    /// The /24 subnet of the testbed's hosts. The machine that runs this command gets its first address.
    #[arg(long, value_name = "ADDRESS", default_value = "172.30.99.0")]
    subnet: Ipv4Addr,
    /// Create no network namespaces, and run one master and at most one node at this local address. Under root, this needs a sandbox.
    #[arg(long, conflicts_with = "subnet")]
    address: Option<Ipv4Addr>,
}

impl Setup {
    fn program(&self) -> Result<&Path> {
        self.program.as_deref().context("the setup has no program")
    }

    fn prefix(&self) -> [u8; 3] {
        let [a, b, c, _] = self.subnet.octets();
        [a, b, c]
    }

    fn network(&self) -> ManuallyDrop<Network> {
        Network::existing(BRIDGE, self.prefix())
    }

    /// Makes the setup's paths absolute, and validates the flags in ways that clap cannot.
    fn resolve(mut self) -> Result<Self> {
        let program = self.program.map_or_else(|| crate::beside("xebec"), Ok)?;
        self.program = Some(existing(&program)?);
        for archive in &mut self.images {
            *archive = existing(archive)?;
        }
        let plan = &self.plan;
        ensure!(plan.masters > 0 || plan.agents == 0, "--agents needs a master");
        ensure!(self.subnet.octets()[3] == 0, "--subnet must be the first address of a /24, such as 172.30.99.0");
        if self.address.is_some() {
            ensure!(plan.masters == 1 && plan.nodes() <= 1, "--address has room for one master and one node");
            ensure_host_is_safe()?;
        }
        Ok(self)
    }
}

fn existing(file: &Path) -> Result<PathBuf> {
    ensure!(file.is_file(), "{} does not exist", file.display());
    Ok(std::path::absolute(file)?)
}

/// A handle to a test cluster whose processes outlive the command that started them. Its state is stored in one directory.
pub struct Detached {
    directory: PathBuf,
    logs: PathBuf,
}

impl Detached {
    /// Returns a handle to the testbed in `directory`. New processes log into the folder `logs`, or else into `directory`.
    pub fn new(directory: &Path, logs: Option<&Path>) -> Result<Self> {
        Ok(Self { directory: std::path::absolute(directory)?, logs: std::path::absolute(logs.unwrap_or(directory))? })
    }

    /// Creates the test cluster or, if it exists, restarts those of its machines that have stopped. Returns when all masters vote and all
    /// nodes are Ready.
    pub fn up(&self, wanted: Setup) -> Result<()> {
        let setup = self.load_or_create(wanted.resolve()?)?;
        let machines = setup.plan.machines();
        // All start before any is awaited: a master that has joined is not ready without a majority.
        for daemon in machines.iter().map(|one| self.daemon(&one.name)) {
            if daemon.exists() {
                daemon.start_again()?;
            }
        }
        for (index, machine) in machines.iter().enumerate() {
            if !self.daemon(&machine.name).exists() {
                self.add(&setup, machine, &machines[0])?;
            }
            if machine.is_master {
                let admin = self.admin(&setup, machine)?;
                self.wait(&machine.name, &machines[..=index], || admin.check_api())?;
            }
        }
        let Some(first) = machines.first() else {
            return Ok(());
        };
        let admin = self.admin(&setup, first)?;
        self.wait("the cluster", &machines, || admin.check_complete(&setup.plan))
    }

    fn load(&self) -> Result<Option<Setup>> {
        let file = self.directory.join(SETUP_FILE);
        if !file.exists() {
            return Ok(None);
        }
        let setup = serde_json::from_slice(&fs::read(&file)?);
        setup.with_context(|| file.display().to_string())
    }

    fn load_or_create(&self, wanted: Setup) -> Result<Setup> {
        let shown = self.directory.display();
        if let Some(setup) = self.load()? {
            ensure!(
                setup.address.is_some() || has_link(BRIDGE),
                "the network is gone, and the data in {shown} is not: `testbed down` removes it"
            );
            if setup != wanted {
                eprintln!("==> The testbed in {shown} keeps the flags of its first start");
            }
            return Ok(setup);
        }
        fs::create_dir_all(&self.directory)?;
        if wanted.address.is_none() {
            let created = Network::create(BRIDGE, wanted.prefix());
            let hint = "the network needs root, and a machine or a sandbox has room for one testbed";
            std::mem::forget(created.context(hint)?);
        }
        let file = self.directory.join(SETUP_FILE);
        fs::write(file, serde_json::to_vec_pretty(&wanted)?)?;
        Ok(wanted)
    }

    fn add(&self, setup: &Setup, machine: &Planned, first: &Planned) -> Result<()> {
        let (host, master) = match setup.address {
            Some(address) => (ManuallyDrop::new(Host::local(address)), address),
            None => (plug_in(setup, machine.last)?, setup.network().address(first.last)),
        };
        let data_dir = self.directory.join(&machine.name);
        for archive in setup.images.iter().filter(|_| machine.has_node) {
            let folder = data_dir.join("agent/images");
            fs::create_dir_all(&folder)?;
            let name = archive.file_name().context("a file has a name")?;
            fs::copy(archive, folder.join(name))?;
        }
        let plan = &setup.plan;
        let launch = Launch {
            namespace: host.namespace(),
            program: setup.program()?.to_owned(),
            arguments: plan.arguments(machine, &data_dir, host.address, master),
            log: self.log(&machine.name),
        };
        let (daemon, admin) = (self.daemon(&machine.name), self.admin(setup, first)?);
        if machine.name == first.name {
            return daemon.start(launch, |_| {});
        }
        let token = eventually("a token is made", START_TIMEOUT, || admin.token(machine))?;
        daemon.start(launch, |command| {
            // Every user of the machine could read it among the arguments.
            command.env("XEBEC_TOKEN", token);
            if machine.is_master {
                command.arg(format!("--join={}", api_url(master)));
            }
        })
    }

    /// Waits until `check` succeeds. Fails at once if the Xebec process of one of `machines` exits.
    fn wait(&self, what: &str, machines: &[Planned], check: impl Fn() -> Result<()>) -> Result<()> {
        eprintln!("==> Waiting for {what}");
        let ended = eventually(what, START_TIMEOUT, || {
            let mut all = machines.iter();
            match all.find(|one| !self.daemon(&one.name).runs()) {
                Some(ended) => Ok(Some(&ended.name)),
                None => check().map(|()| None),
            }
        });
        let logs = self.logs.display();
        match ended.with_context(|| format!("the logs are in {logs}"))? {
            Some(name) => bail!("{name} has ended:\n{}", self.daemon(name).tail()?),
            None => Ok(()),
        }
    }

    /// Replaces the host whose IP address has the last byte `last` with a new host. Returns the path of the new host's network namespace.
    pub fn host(&self, last: u8) -> Result<PathBuf> {
        let setup = self.load()?.filter(|setup| setup.address.is_none());
        let setup = setup.context("there is no network: run `testbed up` without --address")?;
        let host = plug_in(&setup, last)?;
        host.namespace().context("a host has a namespace")
    }

    /// Starts `command` as a daemon called `name`, in the caller's network namespace. If `command` is empty, it instead restarts the daemon
    /// `name` with its previous command, unless that daemon is still running.
    pub fn start(&self, name: &str, command: &[String]) -> Result<()> {
        let daemon = self.daemon(name);
        let Some((program, arguments)) = command.split_first() else {
            return daemon.start_again();
        };
        ensure!(!daemon.runs(), "{name} still runs: stop it first");
        fs::create_dir_all(&self.directory)?;
        let launch =
            Launch { namespace: None, program: program.into(), arguments: arguments.to_vec(), log: self.log(name) };
        daemon.start(launch, |_| {})
    }

    /// Sends the signal to a process, and waits until it has ended.
    pub fn stop(&self, name: &str, signal: Signal) -> Result<()> {
        self.daemon(name).stop(signal)?;
        crate::forget_crashes(&self.directory.join(name));
        Ok(())
    }

    /// Removes the processes, containers, hosts and data of the testbed. Other files in its directory stay.
    pub fn down(&self) -> Result<()> {
        let setup = self.load()?;
        let machines = setup.as_ref().map_or(Vec::new(), |one| one.plan.machines());
        // Only nodes have anything to leave in order. If one takes too long, it is killed with the others.
        for node in machines.iter().filter(|one| one.has_node) {
            let _ = self.stop(&node.name, Signal::SIGTERM);
        }
        let daemons = Daemon::all(&self.directory);
        for daemon in &daemons {
            daemon.stop(Signal::SIGKILL)?;
        }
        if let Some(setup) = &setup {
            for machine in &machines {
                self.remove_data(setup, machine)?;
            }
            if setup.address.is_none() {
                remove_named(|name| name.starts_with(BRIDGE))?;
            }
            fs::remove_file(self.directory.join(SETUP_FILE))?;
        }
        daemons.iter().for_each(Daemon::remove_files);
        let _ = fs::remove_dir(&self.directory);
        Ok(())
    }

    fn remove_data(&self, setup: &Setup, machine: &Planned) -> Result<()> {
        let data_dir = self.directory.join(&machine.name);
        if machine.has_node && data_dir.exists() {
            // In the node's own network, so that the machine's rules stay. A reboot has left neither that nor containers.
            let namespace = setup.address.is_none().then(|| namespace(machine.last));
            if namespace.as_ref().is_none_or(|file| file.exists()) {
                let xebec = command_in(namespace.as_deref(), setup.program()?);
                halt(xebec, &data_dir, &["--purge"])?;
            }
        }
        if data_dir.exists() {
            fs::remove_dir_all(&data_dir).with_context(|| data_dir.display().to_string())?;
        }
        Ok(())
    }

    fn daemon(&self, name: &str) -> Daemon {
        Daemon::new(&self.directory, name)
    }

    fn log(&self, name: &str) -> PathBuf {
        self.logs.join(format!("{name}.log"))
    }

    fn admin<'a>(&self, setup: &'a Setup, master: &Planned) -> Result<Admin<'a>> {
        let data_dir = self.directory.join(&master.name);
        Ok(Admin::new(setup.program()?, &data_dir))
    }
}

fn namespace(last: u8) -> PathBuf {
    Path::new(NAMESPACES).join(format!("{BRIDGE}-{last}"))
}

/// Creates a host that replaces any former one with this address. It has the same MAC address, as a machine has after a reboot.
fn plug_in(setup: &Setup, last: u8) -> Result<ManuallyDrop<Host>> {
    remove_named(|name| namespace(last).ends_with(name))?;
    let host = ManuallyDrop::new(setup.network().host(last)?);
    host.ip(&format!("link set eth0 address 02:00:00:00:00:{last:02x}"))?;
    Ok(host)
}
