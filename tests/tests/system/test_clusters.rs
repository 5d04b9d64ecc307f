//! Tests of `xebec envtest` and `xebec run`, which start clusters that exist for one test.

mod envtest;
mod real_node;
mod run;
mod states;

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tests::{Kubectl, binary, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);
const NOBODY: u32 = 65534;

/// The home directory of a non-root user, with `xebec` and a temporary directory in it.
struct Home(TempDir);

impl Home {
    fn new() -> Result<Self> {
        let home = Self(tempfile::tempdir()?);
        fs::create_dir(home.path("tmp"))?;
        for folder in ["", "tmp"] {
            fs::set_permissions(home.path(folder), PermissionsExt::from_mode(0o777))?;
        }
        // In another process: a copy that this one has open for writing could not be run.
        let copy = ["-c", r#"ln "$0" "$1" 2>/dev/null || cp "$0" "$1""#];
        tests::run(Command::new("sh").args(copy).arg(binary()?).arg(home.path("xebec")), "")?.ok()?;
        Ok(home)
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns a command that runs `program` with the arguments in `words` and with this directory as its `HOME`. It runs as the test's own
    /// user, even if that is root.
    fn privileged(&self, program: impl AsRef<Path>, words: &str) -> Command {
        let mut command = Command::new(self.path(program));
        command.args(words.split_whitespace()).current_dir(self.0.path());
        command.env("HOME", self.0.path()).env("TMPDIR", self.path("tmp")).env_remove("XDG_CACHE_HOME");
        command
    }

    fn command(&self, program: impl AsRef<Path>, words: &str) -> Command {
        let mut command = self.privileged(program, words);
        if self.0.path().metadata().is_ok_and(|own| own.uid() == 0) {
            command.uid(NOBODY).gid(NOBODY).env("PATH", "/usr/local/bin:/usr/bin:/bin");
        }
        command
    }

    /// Runs `program` with the arguments in `words`, and checks that it fails and that its standard error contains `message`.
    fn refuses(&self, program: impl AsRef<Path>, words: &str, message: &str) -> Result<()> {
        let output = tests::run(&mut self.command(program, words), "")?;
        ensure!(!output.success, "{words} has succeeded");
        tests::contains(&output.stderr, message)
    }

    fn start(&self, flags: &str) -> Result<Run> {
        Run::start(self.command("xebec", &format!("run {flags}")))
    }

    /// Checks that no running process uses this test home directory, and that no temporary file is left in it.
    fn is_clean(&self) -> Result<()> {
        self.has_no_process()?;
        let left = Vec::from_iter(fs::read_dir(self.path("tmp"))?);
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    }

    fn has_no_process(&self) -> Result<()> {
        let mark = format!("HOME={}\0", self.0.path().display());
        for process in fs::read_dir("/proc")?.flatten() {
            let read = |name| fs::read_to_string(process.path().join(name)).unwrap_or_default();
            ensure!(!read("environ").contains(&mark), "{:?} still runs", read("cmdline"));
        }
        Ok(())
    }
}

/// A running `xebec run` process. The command that it runs exits successfully when its standard input is closed.
struct Run {
    child: Child,
    kubectl: Kubectl,
}

impl Run {
    fn start(mut command: Command) -> Result<Self> {
        command.args(["--start-timeout=4m", "--", "sh", "-c", "echo $KUBECONFIG; exec cat"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let line = BufReader::new(child.stdout.as_mut().context("piped")?).lines().next();
        Ok(Self { kubectl: Kubectl::new("kubectl", line.context("the command has not run")??), child })
    }

    fn finish(mut self) -> Result<()> {
        let status = self.child.wait()?;
        ensure!(status.success(), "{status}");
        Ok(())
    }
}

/// Waits until kubectl prints these words.
fn shows(kubectl: &Kubectl, arguments: &str, words: &str) -> Result<()> {
    eventually(arguments, TIMEOUT, || {
        let printed = kubectl.run(arguments)?;
        ensure!(printed.split_whitespace().eq(words.split_whitespace()), "expected {words:?}, got {printed:?}");
        Ok(())
    })
}

/// The addresses at which a process listens.
fn listeners(pid: u32) -> Result<Vec<String>> {
    let all = tests::run(Command::new("ss").arg("-Hlntup"), "")?.ok()?;
    let own = all.lines().filter(|line| line.contains(&format!("pid={pid},")));
    Ok(own.filter_map(|line| Some(line.split_whitespace().nth(4)?.to_owned())).collect())
}
