//! A freshly installed machine with a disk of its own, real systemd and SSH, and no compiler. Needs root in a sandbox.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::command::{Output, output, run};
use crate::files::{cache, repository};
use crate::host::Host;
use crate::network::Network;
use crate::process::Process;
use crate::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(90);
/// The duration above which a command is reported as slow in the test's output.
const SLOW: Duration = Duration::from_secs(3);

/// A script that creates a machine's disk from a copy of the root file system `$2`. The disk is one image file, because deleting the files
/// of a root can take half a minute.
const CREATE_DISK: &str = r#"
truncate --size=16G "$1/disk"; mkfs.ext4 -q -d "$2" "$1/disk"; mkdir "$1/root"; mount -o loop "$1/disk" "$1/root"
"#;
/// A script like [`CREATE_DISK`] that does not copy `/usr`, but mounts an overlay of it and of the folder `$3`.
const CREATE_THIN_DISK: &str = r#"
truncate --size=16G "$1/disk"; mkfs.ext4 -q -O ^has_journal "$1/disk"; mkdir "$1/root"
mount -o loop,discard,nobarrier,noinit_itable "$1/disk" "$1/root"; cd "$1/root"
find "$2" -mindepth 1 -maxdepth 1 ! -name usr -exec cp -a -t . {} +; mkdir usr .upper .work
mount -t overlay -o "lowerdir=$3:$2/usr,upperdir=.upper,workdir=.work" overlay usr
"#;
/// A script that gives a new disk the host name `$2`.
const SET_NAME: &str = r#"cd "$1/root/etc"; echo "$2" >hostname; : >machine-id; : >resolv.conf"#;
/// A script that removes the cgroups and the loop devices of a machine whose processes have ended.
const RELEASE: &str = r#"
find /sys/fs/cgroup -depth -type d -path "*/${1##*/}*" -delete
losetup --noheadings --output NAME,BACK-MAJ:MIN | awk -v disk="$(mountpoint -d "$1/root")" '$2 == disk { print $1 }' | xargs -r losetup --detach
"#;
/// A script that lists everything that Xebec or its pods could leave behind on a machine.
const TRACES: &str = r"
ip -brief address | awk '{$2 = 0; print}' | sed 's/ fe80.*//'; ip route; ip netns list
nft list ruleset 2>/dev/null | grep -iE 'xebec|kube' || true
grep -E 'xebec|containerd|cni-' /proc/mounts || true
ps -e -o comm= | grep -E 'xebec|containerd|pause|httpd|sleep' || true
find /sys/fs/cgroup -type d -name 'pod*'
find /etc /usr /var /opt -name '*xebec*' -o -name kubelet -o -path '/var/log/pods*' -o -path '/var/log/containers*' -o -path '/var/lib/cni*'
";

pub struct FreshMachine {
    /// The process id of the machine's systemd, as seen from outside the machine's namespaces.
    init: String,
    /// The parent process of the machine's systemd; `None` while the machine is off.
    holder: Option<Process>,
    directory: tempfile::TempDir,
    pub host: Host,
}

impl FreshMachine {
    /// Boots a minimal Debian on `host`. The machine has no default route, so it reaches only the hosts of its own subnet.
    pub fn boot(host: Host, name: &str) -> Result<Self> {
        host.ip("route delete default")?;
        Self::boot_from(&cache().context("no home")?.join("root"), host, name)
    }

    /// Boots a copy of this root file system.
    pub fn boot_from(root: &Path, host: Host, name: &str) -> Result<Self> {
        Self::create(CREATE_DISK, &[root], host, name)
    }

    /// Boots a Debian that has the packages that a node needs, and the files of the folder `usr` below `/usr`. Such machines share their
    /// programs until they change them, so they are quick to make.
    pub fn boot_with_runtime(usr: &Path, host: Host, name: &str) -> Result<Self> {
        let root = cache().context("no home")?.join("node-root");
        ensure!(root.is_dir(), "{} is missing: run scripts/setup-slow-tests.sh", root.display());
        Self::create(CREATE_THIN_DISK, &[&root, usr], host, name)
    }

    fn create(script: &str, sources: &[&Path], host: Host, name: &str) -> Result<Self> {
        let mut machine = Self { init: String::new(), holder: None, directory: tempfile::tempdir()?, host };
        output(machine.outside(script).args(sources))?;
        output(machine.outside(SET_NAME).arg(name))?;
        machine.power_on()?;
        Ok(machine)
    }

    /// Cuts the machine's power without notifying its peers, and boots it again. It keeps only its disk, including unsynced writes.
    pub fn power_cycle(&mut self, network: &Network) -> Result<()> {
        self.host.set_plugged(false)?;
        self.power_off()?;
        network.reset(&self.host)?;
        self.power_on()
    }

    fn power_on(&mut self) -> Result<()> {
        let mut command = self.host.command(repository().join("tests/testbed/boot.sh"));
        let folder = self.directory.path();
        let holder = Process::start(command.arg(folder), &folder.join("log"))?;
        let parent = self.holder.insert(holder).pid().to_string();
        let init = eventually("systemd starts", TIMEOUT, || {
            output(Command::new("pgrep").args(["--parent", &parent, "--exact", "systemd"]))
        })?;
        self.init = init.trim().to_owned();
        eventually("it has booted", TIMEOUT, || self.run("systemctl is-active multi-user.target ssh").map(drop))
    }

    fn power_off(&mut self) -> Result<()> {
        self.holder.take().context("it is off")?.kill()?;
        eventually("its processes have ended", TIMEOUT, || output(&mut self.outside(RELEASE)).map(drop))
    }

    /// Returns a command that runs the shell `script` on the real host rather than inside the simulated machine. The script gets the folder
    /// with the machine's files as `$1`.
    fn outside(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-euc", script, "sh"]);
        command.arg(self.directory.path());
        command
    }

    /// Translates an absolute path on the machine's disk to the path at which the caller can access it.
    pub fn path(&self, absolute: &str) -> PathBuf {
        self.directory.path().join(format!("root{absolute}"))
    }

    pub fn home(&self) -> PathBuf {
        self.path("/root")
    }

    /// Copies a file into root's home.
    pub fn give(&self, file: &Path) -> Result<()> {
        std::fs::copy(file, self.home().join(file.file_name().context("a file")?))?;
        Ok(())
    }

    /// Lets root on this machine log in to these machines.
    pub fn allow_ssh_to(&self, machines: &[&Self]) -> Result<()> {
        let key = "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub";
        let key = self.run(key)?;
        for machine in machines {
            machine.run(&format!("mkdir -p .ssh; echo '{key}' >>.ssh/authorized_keys"))?;
            let address = machine.host.address;
            self.run(&format!("ssh-keyscan -t ed25519 {address} >>.ssh/known_hosts"))?;
        }
        Ok(())
    }

    /// Returns a command that runs a script as root.
    pub fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &self.init, "sh", "-euc"]);
        command.arg(format!("cd\n{script}"));
        let path = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
        command.env_clear().envs([("HOME", "/root"), ("PATH", path)]);
        command
    }

    fn shell(&self, script: &str) -> Result<Output> {
        let begun = Instant::now();
        let printed = run(&mut self.command(script), "");
        if begun.elapsed() > SLOW {
            println!("{:.0?} for {script:?}", begun.elapsed());
        }
        printed
    }

    /// Runs a script as root, and returns what it printed.
    pub fn run(&self, script: &str) -> Result<String> {
        self.shell(script)?.ok().with_context(|| script.to_owned())
    }

    /// Runs a script that must fail, and returns its output and its errors.
    pub fn fail(&self, script: &str) -> Result<String> {
        let printed = self.shell(script)?;
        ensure!(!printed.success, "{script} succeeds: {}", printed.stdout);
        println!("$ {script}\n{}{}", printed.stdout, printed.stderr);
        Ok(printed.stdout + &printed.stderr)
    }

    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        self.run(&format!("kubectl --kubeconfig /var/lib/xebec/server/admin.kubeconfig {arguments}"))
    }

    /// Returns an id that changes with each start of Xebec's service.
    pub fn invocation(&self) -> Result<String> {
        self.run("systemctl show --property InvocationID xebec-server xebec-agent")
    }

    pub fn traces(&self) -> Result<String> {
        self.run(TRACES)
    }
}

impl Drop for FreshMachine {
    fn drop(&mut self) {
        eprintln!("{}", self.run("journalctl --lines=40").unwrap_or_default());
        // Its services do not inherit XEBEC_PANIC_LOG.
        let panics = self.run("journalctl --identifier=xebec | grep 'panicked at '");
        let ended = self.power_off();
        let unmounted = output(&mut self.outside(r#"umount --lazy "$1/root""#));
        if let Err(error) = ended.and(unmounted) {
            eprintln!("ending a machine: {error:#}");
        }
        assert!(panics.is_err() || std::thread::panicking(), "{panics:?}");
    }
}
