//! Follows the operator's manual to the letter: every command in the `sh` blocks of `PAGES` is run from the page's own text, on machines
//! that are namespaces with their own network, name and /var/lib. Needs root. `install/procedures.rs` and `install/witness.rs` run the
//! commands that need the installed service.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tests::{
    Host, Network, Process, bare, binary, block, contains, eventually, kubectls, nothing_left_out, repository, run,
};

/// How long the test waits for one operation. It is long enough for a heavily loaded machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const PAGES: [&str; 4] = ["docs/ha.md", "docs/operations.md", "docs/backups.md", "docs/disaster-recovery.md"];

/// A script that simulates a machine with the host name `$2`, whose `/var/lib` is stored below the directory `$1`. The machine exists until
/// the script is killed.
const MACHINE: &str = r#"
set -eu
mkdir -p "$1/var/lib"
mount --bind "$1/var/lib" /var/lib
hostname "$2"
touch "$1/up"
exec sleep infinity
"#;

/// A simulated machine with its own mount and UTS namespaces, on which the manual's commands are run. It keeps one long-running command
/// alive at a time, which is the one that was started last.
struct Machine {
    started: Option<Process>,
    holder: Process,
    directory: tempfile::TempDir,
    host: Host,
}

impl Machine {
    fn new(host: Host, name: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let root = directory.path();
        install_commands(root)?;
        let mut command = host.command("unshare");
        command.args(["--mount", "--uts", "sh", "-c", MACHINE, "sh"]).arg(root).arg(name);
        let holder = Process::start(&mut command, &root.join("holder.log"))?;
        eventually("the machine is up", WAIT_TIMEOUT, || {
            ensure!(root.join("up").is_file(), "{}", holder.tail());
            Ok(())
        })?;
        Ok(Self { started: None, holder, directory, host })
    }

    /// Returns a command that runs the shell `script` on this machine.
    fn shell(&self, script: &str) -> Command {
        let namespace = format!("/proc/{}/ns", self.holder.pid());
        let root = self.directory.path();
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = self.host.command("nsenter");
        command
            .arg(format!("--mount={namespace}/mnt"))
            .arg(format!("--uts={namespace}/uts"))
            .arg(format!("--wd={}", root.display()))
            .args(["sh", "-euc", script])
            .env("PATH", format!("{}:{path}", root.join("bin").display()))
            .env("KUBECONFIG", "/var/lib/xebec/server/admin.kubeconfig");
        command
    }

    fn run(&self, script: &str) -> Result<String> {
        let printed = run(&mut self.shell(script), "")?.ok();
        printed.with_context(|| script.to_owned())
    }

    /// Runs the shell `script`, which starts a master, in the background. Waits until that master's API is ready.
    fn start(&mut self, script: &str) -> Result<()> {
        self.started = None;
        let log = self.directory.path().join("log");
        let mut process = Process::start(&mut self.shell(script), &log)?;
        eventually("the master is ready", WAIT_TIMEOUT, || {
            if let Some(status) = process.ended()? {
                bail!("it ended with {status}: {}", process.tail());
            }
            self.run("xebec status --check=api").map(drop)
        })?;
        self.started = Some(process);
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        self.started.take().context("running")?.kill()
    }
}

/// Creates links to `xebec` and `kubectl` in the directory `bin` below `root`, so that the manual's commands can run.
fn install_commands(root: &Path) -> Result<()> {
    let bin = root.join("bin");
    std::fs::create_dir_all(&bin)?;
    symlink(binary()?, bin.join("xebec"))?;
    let kubectl = kubectls().into_iter().next_back().context("no kubectl")?;
    Ok(symlink(kubectl, bin.join("kubectl"))?)
}

/// A simulated operator who runs the commands on the manual's pages. It holds the real values for the pages' placeholders, and the set of
/// commands that have been run.
struct Operator {
    /// The placeholders in the commands of the manual's pages, each with the value that this test substitutes for it.
    meant: Vec<(&'static str, String)>,
    run: BTreeSet<String>,
}

impl Operator {
    fn means(&mut self, text: &'static str, here: &str) {
        self.meant.retain(|(known, _)| *known != text);
        self.meant.push((text, here.trim().to_owned()));
    }

    /// Adapts a command line from a page of the manual to this test, in which masters run in the foreground and without pods. Other tests
    /// cover masters that run as a service and that have pods.
    fn here(&self, line: &str) -> String {
        let line = bare(line).replace("xebec install server", "xebec server");
        let mut line = line.replace("xebec server", "xebec server --disable-agent");
        for (text, here) in &self.meant {
            line = line.replace(text, here);
        }
        line
    }

    /// Runs the lines of a shell code block from the manual on `machine`, and returns the output of the last command.
    fn follow(&mut self, machine: &mut Machine, lines: &[String]) -> Result<String> {
        let (mut before, mut printed) = (String::new(), String::new());
        for line in lines {
            self.run.insert(bare(line));
            let here = self.here(line);
            if here.starts_with("export ") || here.starts_with("cd ") {
                before += &format!("{here}\n");
            } else if here.contains("xebec server") {
                machine.start(&format!("{before}exec env {here}"))?;
            } else {
                printed = machine.run(&format!("{before}{here}"))?;
            }
        }
        Ok(printed)
    }
}

#[test]
fn every_command_in_the_operator_manual_does_what_the_manual_says() -> Result<()> {
    let network = Network::new()?;
    let mut operator = Operator { meant: Vec::new(), run: BTreeSet::new() };
    let [mut first, _second, _third] = three_masters(&network, &mut operator)?;
    look_and_rotate(&mut operator, &mut first)?;
    let mut alone = Machine::new(network.host(14)?, "master-4")?;
    alone.start("exec xebec server --disable-agent")?;
    operator.follow(&mut alone, &block(PAGES[1], "Time zone of CronJobs", 0)?)?;
    contains(&alone.run("xebec cluster settings")?, "Europe/Berlin")?;
    fewer_controllers(&mut operator, &mut alone)?;
    nothing_left_out(&PAGES, &operator.run)
}

fn three_masters(network: &Network, operator: &mut Operator) -> Result<[Machine; 3]> {
    let mut first = Machine::new(network.host(11)?, "master-1")?;
    let mut second = Machine::new(network.host(12)?, "master-2")?;
    let mut third = Machine::new(network.host(13)?, "master-3")?;
    operator.means("192.0.2.11", &first.host.address.to_string());
    operator.means("192.0.2.12", &second.host.address.to_string());
    let heading = "On three machines";
    let token = operator.follow(&mut first, &block(PAGES[0], heading, 0)?)?;
    operator.means("K10…", &token);
    operator.follow(&mut second, &block(PAGES[0], heading, 1)?)?;
    voters(&first, 2)?;

    operator.means("192.0.2.12", &third.host.address.to_string());
    operator.follow(&mut third, &block(PAGES[0], heading, 1)?)?;
    voters(&first, 3)?;
    Ok([first, second, third])
}

fn voters(machine: &Machine, wanted: usize) -> Result<()> {
    eventually("all vote", WAIT_TIMEOUT, || {
        let list = machine.run("xebec member list")?;
        let votes = list.matches(" voter ").count() + list.matches(" leader ").count();
        ensure!(votes == wanted, "{list}");
        Ok(())
    })
}

fn look_and_rotate(operator: &mut Operator, machine: &mut Machine) -> Result<()> {
    operator.follow(machine, &block(PAGES[1], "Check the cluster", 0)?)?;
    let look = machine.run("xebec status")?;
    for name in ["master-1", "master-2", "master-3"] {
        contains(&look, name)?;
    }
    operator.follow(machine, &block(PAGES[1], "Change the CA", 0)?)?;
    told(machine, true)?;
    operator.follow(machine, &block(PAGES[1], "Change the CA", 1)?)?;
    told(machine, false)?;
    let heading = "Change the CAs of the store and of the front proxy";
    let end = operator.follow(machine, &block(PAGES[1], heading, 0)?)?;
    contains(&end, "notAfter=")
}

/// Waits until every master has the new CA, and also trusts the old CA if and only if `both` is set.
fn told(machine: &Machine, both: bool) -> Result<()> {
    eventually("every master has the CA", WAIT_TIMEOUT, || {
        let printed = machine.run("xebec certificate status")?;
        ensure!(printed.matches("up to date").count() == 3 && printed.contains("Trusted") == both, "{printed}");
        Ok(())
    })
}

fn fewer_controllers(operator: &mut Operator, machine: &mut Machine) -> Result<()> {
    let all = eventually("controllers start", WAIT_TIMEOUT, || controllers(machine))?;
    machine.kill()?;
    let page = block(PAGES[1], "Leave a controller to another program", 0)?;
    operator.follow(machine, &page)?;
    eventually("one controller is left out", WAIT_TIMEOUT, || {
        let run = controllers(machine)?;
        ensure!(run + 1 == all, "{run} of {all}");
        Ok(())
    })
}

/// Returns how many controllers this master started the last time that it started its controllers, according to its log.
fn controllers(machine: &Machine) -> Result<usize> {
    let log = machine.started.as_ref().context("running")?.tail();
    let (_, number) = log.rsplit_once(" controllers=").context(log.clone())?;
    let number: String = number.chars().take_while(char::is_ascii_digit).collect();
    Ok(number.parse()?)
}

/// The `xebec` commands inside the manual's sentences and tables must use only flags that the binary knows.
#[test]
fn inline_commands_in_the_manual_use_only_existing_flags() -> Result<()> {
    let mut looked_at = 0;
    for page in PAGES.into_iter().chain(["docs/install.md", "docs/upgrades.md", "docs/security.md", "README.md"]) {
        let text = std::fs::read_to_string(repository().join(page))?;
        let spans = text.split('`').skip(1).step_by(2);
        // One is what the server says, not a command.
        let is_command =
            |span: &&str| span.starts_with("xebec ") && !span.contains('|') && *span != "xebec server is ready";
        for span in spans.filter(is_command) {
            let words = span.split_whitespace().skip(1);
            let mut command = Command::new(binary()?);
            // What stands before --help is parsed first.
            command.args(words.filter(|word| *word != "…")).arg("--help");
            let printed = run(&mut command, "")?.ok();
            printed.with_context(|| format!("{page}: {span}"))?;
            looked_at += 1;
        }
    }
    ensure!(looked_at > 15, "only {looked_at} commands were found");
    Ok(())
}
