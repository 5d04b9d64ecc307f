//! Runs the steps of `steps.sh` on a machine: over SSH, or directly if it is this one (docs/adr/0040).

use std::fmt;
use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use masters::version::Version;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use super::health::Machine;

const STEPS: &str = include_str!("steps.sh");
/// The timeout of one remote step, which is long enough to send a package over a slow link.
const STEP_TIMEOUT: Duration = Duration::from_secs(1800);

/// A build of the Xebec binary, identified by its checksum and version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    pub checksum: String,
    pub version: Version,
}

impl Build {
    fn parse(text: &str) -> Result<Self> {
        let parts =
            text.split_once(' ').and_then(|(checksum, version)| Some((checksum.to_owned(), version.parse().ok()?)));
        let (checksum, version) = parts.context("this is not a Xebec binary")?;
        Ok(Self { checksum, version })
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:.7})", self.version, self.checksum)
    }
}

/// The state of the Xebec service on a machine. Two values are equal if they describe the same run of the service.
#[derive(Debug, PartialEq, Eq)]
pub struct Status {
    /// The `SubState` of the systemd unit.
    pub state: String,
    /// The id of the service's last start. It is empty if the service is stopped.
    pub invocation: String,
    /// The build that the service runs, or else the installed one. It is `None` if that binary does not even print its version.
    pub build: Option<Build>,
}

impl Status {
    /// Returns whether the service has reported that it is ready, and has not exited since.
    pub fn is_running(&self) -> bool {
        self.state == "running"
    }

    /// Fails unless the service is running `build`.
    pub fn check_runs(&self, build: &Build) -> Result<()> {
        ensure!(self.is_running(), "its service is not running ({})", self.state);
        let running = self.build.as_ref().context("its binary does not print its version")?;
        ensure!(running == build, "it runs {running}");
        Ok(())
    }

    fn parse(line: &str) -> Result<Self> {
        let (state, rest) = line.split_once(':').context("the state of the service is not known")?;
        let (invocation, build) = rest.split_once(' ').unwrap_or_default();
        Ok(Self { state: state.to_owned(), invocation: invocation.to_owned(), build: Build::parse(build).ok() })
    }
}

#[derive(Clone, Copy)]
pub struct Remote<'a> {
    pub machine: &'a Machine,
    pub ssh: &'a str,
}

fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Adds keepalive options that make OpenSSH give up on a dead link after 30 s. The first value of an option wins, so the user's own options
/// take precedence.
fn with_keepalive(command: &str) -> String {
    let program = command.split_whitespace().next().unwrap_or_default();
    match program.rsplit('/').next() {
        Some("ssh") => format!("{command} -o ServerAliveInterval=5 -o ServerAliveCountMax=6"),
        _ => command.to_owned(),
    }
}

impl Remote<'_> {
    fn spawn(self, step: &[&str], input: Stdio) -> Result<Child> {
        let words = [&[STEPS, "xebec", self.machine.service.role], step].concat();
        let words: Vec<_> = words.into_iter().map(quoted).collect();
        let mut line = format!("exec $([ $(id -u) = 0 ] || echo sudo -n) sh -c {}", words.join(" "));
        if !self.machine.is_local {
            line = format!("exec {} {} {}", with_keepalive(self.ssh), self.machine.address, quoted(&line));
        }
        let mut command = Command::new("sh");
        command.args(["-c", &line]).stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command.kill_on_drop(true).spawn()?)
    }

    async fn finish(self, child: Child) -> Result<String> {
        let Machine { name, address, .. } = self.machine;
        let ended = tokio::time::timeout(STEP_TIMEOUT, child.wait_with_output()).await;
        let ended = ended.with_context(|| format!("{name} ({address}) does not respond"))??;
        let said = String::from_utf8_lossy(&ended.stderr);
        let hint =
            if ended.status.code() == Some(255) { " (--ssh sets the command that connects to machines)" } else { "" };
        ensure!(ended.status.success(), "{name} ({address}): {}{hint}", said.trim());
        Ok(String::from_utf8_lossy(&ended.stdout).trim().to_owned())
    }

    pub async fn run(self, step: &[&str]) -> Result<String> {
        self.finish(self.spawn(step, Stdio::null())?).await
    }

    /// Runs a step that lists something, and returns its lines, without those that the machine's login scripts have printed before.
    pub async fn lines(self, step: &[&str]) -> Result<Vec<String>> {
        let printed = self.run(step).await?;
        Ok(printed.lines().skip_while(|line| *line != "list:").skip(1).map(str::to_owned).collect())
    }

    /// Takes the upgrade lock on the machine, so that no other upgrade can run there. The lock is held until the returned child process is
    /// dropped, or this process ends.
    pub async fn lock(self) -> Result<Child> {
        let mut child = self.spawn(&["lock"], Stdio::piped())?;
        if child.stdout.as_mut().context("piped")?.read_u8().await.is_err() {
            self.finish(child).await?;
            bail!("--ssh: the command exited without running anything");
        }
        Ok(child)
    }

    pub async fn status(self) -> Result<Status> {
        Status::parse(self.run(&["inspect"]).await?.lines().last().unwrap_or_default())
    }

    /// Returns the build that the machine has kept for a rollback, if it has one that runs.
    pub async fn previous(self) -> Result<Option<Build>> {
        Ok(self.lines(&["inspect-previous"]).await?.last().and_then(|line| Build::parse(line).ok()))
    }

    /// Prepares the version to install on the remote machine: copies `file` to it, or selects the previously installed version if `file` is
    /// `None`. Checks that the binary runs, and returns its build information.
    pub async fn stage(self, file: Option<&Path>) -> Result<Build> {
        let child = match file {
            None => self.spawn(&["stage-previous"], Stdio::null())?,
            Some(file) => {
                let kind =
                    ["deb", "rpm", "gz"].into_iter().find(|kind| file.extension().is_some_and(|has| has == *kind));
                self.spawn(&["stage", kind.unwrap_or("binary")], File::open(file)?.into())?
            }
        };
        let said = self.finish(child).await?;
        Build::parse(said.lines().last().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::process::Output;

    use super::*;

    const SYSTEMCTL: &str = r#"systemctl() {
        case "$*" in
        *ExecStart*) echo "{ path=$PWD/xebec ; argv[]=$PWD/xebec server --config FILE ; ignore_errors=no }" ;;
        *SubState*) echo "${STATE-running}" ;;
        *InvocationID*) ;;
        *MainPID*) echo "$SERVICE" ;;
        *) echo "$1" >>calls ;;
        esac
    }"#;

    /// A fake Xebec service for tests of the upgrade script. A shell stands in for its process, and a fake `systemctl` records its calls in
    /// the file `calls`.
    struct Service {
        process: std::process::Child,
        directory: PathBuf,
        /// Definitions of shell functions with which a test replaces programs that the upgrade script calls, such as `install`.
        functions: &'static str,
    }

    impl Service {
        /// Starts a process that stands in for a running Xebec service in tests, by keeping `data_dir` and the lock file of `store` open.
        /// The steps of the upgrade script later run in `directory`.
        fn start(directory: &Path, data_dir: &Path, store: &Path) -> Self {
            let process = std::process::Command::new("sh")
                .args(["-c", "read -r line"])
                .stdin(Stdio::piped())
                .stdout(File::open(data_dir).unwrap())
                .stderr(File::create(store.join("LOCK")).unwrap())
                .spawn()
                .unwrap();
            let directory = directory.to_owned();
            Self { process, directory, functions: "" }
        }

        fn run<const N: usize>(&self, step: [&str; N]) -> Output {
            let script = format!("{SYSTEMCTL}\n{}\n{STEPS}", self.functions);
            std::process::Command::new("sh")
                .args(["-c", &script, "xebec", "server"])
                .args(step)
                .env("SERVICE", self.process.id().to_string())
                .current_dir(&self.directory)
                .output()
                .unwrap()
        }
    }

    impl Drop for Service {
        fn drop(&mut self) {
            // Waiting closes the shell's input, which ends it.
            let _ = self.process.wait();
        }
    }

    #[test]
    fn keepalive_options_are_added_only_to_openssh_commands() {
        for (command, gets) in [("ssh", true), ("/bin/ssh -l a", true), ("tsh ssh", false)] {
            let line = with_keepalive(command);
            assert!(line.starts_with(command));
            assert_eq!(line.contains("ServerAliveInterval"), gets, "{line}");
        }
    }

    /// Checks that the upgrade script saves its snapshot in the data directory, wherever the store's directory is. The fake service is a
    /// shell, so the script's call of the service's `snapshot` subcommand runs a test script named `snapshot` in the directory of the
    /// certificates.
    #[test]
    fn upgrade_snapshot_is_saved_in_the_data_directory_even_if_the_store_is_located_elsewhere() {
        for store in ["data/server/store", "fast disk", "disk/store"] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().canonicalize().unwrap();
            let (server, store) = (path.join("data/server"), path.join(store));
            std::fs::create_dir_all(server.join("tls/etcd")).unwrap();
            std::fs::write(server.join("tls/etcd/snapshot"), r#"echo saved >"$2""#).unwrap();
            std::fs::create_dir_all(&store).unwrap();
            if !store.starts_with(&server) {
                std::os::unix::fs::symlink(&store, server.join("store")).unwrap();
            }
            let mut service = Service::start(&path, &path.join("data"), &store);
            // The implementation of uutils stops at the first file that has closed.
            service.functions = "readlink() { return 1; }";
            let step = service.run(["snapshot", "https://127.0.0.1:2379"]);
            assert!(step.status.success(), "{step:?}");
            let printed = String::from_utf8(step.stdout).unwrap();
            let file = Path::new(printed.trim());
            assert!(file.starts_with(server.join("snapshots")), "{printed}");
            assert_eq!(std::fs::read_to_string(file).unwrap(), "saved\n");
        }
    }

    #[test]
    fn records_that_stop_a_rollback_are_listed_whether_or_not_the_service_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().canonicalize().unwrap();
        let store = path.join("server/store");
        std::fs::create_dir_all(path.join("server/tls/etcd")).unwrap();
        std::fs::create_dir_all(&store).unwrap();
        let mut service = Service::start(&path, &path, &store);
        for (functions, data_dir) in [("", ""), ("STATE=dead SERVICE=0", path.to_str().unwrap())] {
            service.functions = functions;
            let listed = || String::from_utf8(service.run(["records", data_dir]).stdout).unwrap();
            for name in ["key-rotation", "restoring.json", "copy"] {
                let record = path.join("server").join(name);
                assert_eq!(listed(), "list:\n");
                std::fs::write(&record, "[]").unwrap();
                assert_eq!(listed(), format!("list:\n{}\n", record.display()));
                std::fs::remove_file(&record).unwrap();
            }
        }
    }

    #[test]
    fn recorded_interface_of_a_running_service_is_listed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().canonicalize().unwrap();
        let store = path.join("server/store");
        std::fs::create_dir_all(&store).unwrap();
        let mut service = Service::start(&path, &path, &store);
        service.functions = "ip() { echo '2: eth1    inet 192.0.2.1/24 scope global eth1'; }";
        let listed = || String::from_utf8(service.run(["interface"]).stdout).unwrap();
        assert_eq!(listed(), "list:\nnone is recorded\n");
        for (recorded, expected) in [("eth1", "eth1"), ("eth0", "eth0, which has no address")] {
            std::fs::write(path.join("server/network-interface"), recorded).unwrap();
            assert_eq!(listed(), format!("list:\n{expected}\n"));
        }
    }

    #[test]
    fn upgrade_tells_dpkg_to_keep_edited_configuration_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().canonicalize().unwrap();
        std::fs::create_dir(path.join("xebec.staged")).unwrap();
        std::fs::write(path.join("xebec.staged/new.deb"), "").unwrap();
        let mut service = Service::start(&path, &path, &path);
        service.functions = r#"alias dpkg-query=true; dpkg() { echo "$1 $2" >>calls; }"#;
        let step = service.run(["switch", ""]);
        assert!(step.status.success(), "{step:?}");
        let calls = std::fs::read_to_string(path.join("calls")).unwrap();
        assert_eq!(calls, "--force-confold --install\ndaemon-reload\nrestart\n");
    }

    /// Creates `xebec.previous`. Another process writes it, because a file that is still open in a child of another test cannot be run.
    fn keep_previous(directory: &Path, script: &str) {
        std::fs::write(directory.join("script"), script).unwrap();
        let mut install = std::process::Command::new("install");
        assert!(install.args(["script", "xebec.previous"]).current_dir(directory).status().unwrap().success());
    }

    #[test]
    fn rollback_replaces_a_new_binary_that_has_not_started_yet_without_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        let older = "#!/bin/sh\necho xebec 0.5.0";
        std::fs::write(path.join("xebec"), "newer").unwrap();
        keep_previous(path, older);
        let mut service = Service::start(path, path, path);
        // Without this flag, the implementation of uutils flushes every file system.
        service.functions = r#"sync() { [ "$1" = -f ]; }"#;
        for step in ["stage-previous", "reinstall", "clear"] {
            assert!(service.run([step, ""]).status.success(), "{step}");
        }
        assert_eq!(std::fs::read_to_string(path.join("xebec")).unwrap(), older);
        assert!(!path.join("calls").exists());
    }

    #[test]
    fn rollback_of_a_machine_without_an_earlier_binary_names_both_ways_on() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        std::fs::write(path.join("xebec"), "newer").unwrap();
        let step = Service::start(path, path, path).run(["stage-previous", ""]);
        let said = String::from_utf8_lossy(&step.stderr);
        assert!(!step.status.success() && said.contains("xebec upgrade FILE") && said.contains("--skip"), "{step:?}");
    }

    #[test]
    fn version_of_a_file_is_known_even_if_it_rejects_the_flags_of_the_service() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        std::fs::write(path.join("file"), "#!/bin/sh\n[ \"$1\" = --version ] && echo xebec 0.7.0").unwrap();
        let mut service = Service::start(path, path, path);
        service.functions = "exec <file";
        let staged = service.run(["stage", "binary"]);
        assert!(staged.status.success() && staged.stdout.ends_with(b" 0.7.0\n"), "{staged:?}");
        assert!(!service.run(["check-flags", ""]).status.success());
    }

    #[test]
    fn rollback_needs_no_running_service_no_binary_that_works_and_no_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().canonicalize().unwrap();
        let older = format!("#!/bin/sh\necho \"$*\" >>{}/asked; echo xebec 0.5.0", path.display());
        std::fs::write(path.join("xebec"), "broken").unwrap();
        keep_previous(&path, &older);
        let mut service = Service::start(&path, &path, &path);
        service.functions = "STATE=auto-restart SERVICE=0; mkdir() { return 1; }; install() { return 1; }";
        let run = |step| {
            let output = service.run(step);
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };

        let status = Status::parse(run(["inspect", ""]).trim()).unwrap();
        assert!(!status.is_running() && status.build.is_none(), "{status:?}");
        assert!(run(["stage-previous", ""]).ends_with(" 0.5.0\n"));
        run(["check-flags", ""]);
        run(["switch", ""]);
        let read = |file| std::fs::read_to_string(path.join(file)).unwrap();
        assert_eq!(read("asked"), "--version\nserver --config FILE --help\n");
        assert_eq!(read("xebec"), older);
        assert_eq!(read("calls"), "daemon-reload\nrestart\n");
    }

    /// Checks that the old binary can be put back on a full disk. The test simulates the full disk by replacing the program `install` with
    /// a shell function that writes a partial file and fails.
    #[test]
    fn failed_upgrade_restores_the_old_binary_on_a_full_disk_and_leaves_no_partial_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().canonicalize().unwrap();
        std::fs::create_dir(path.join("xebec.staged")).unwrap();
        std::fs::write(path.join("xebec"), "newer").unwrap();
        std::fs::write(path.join("xebec.staged/before"), "older").unwrap();
        let mut service = Service::start(&path, &path, &path);
        service.functions = r#"install() { echo half >"$4"; return 1; }"#;

        // The second call finds the binary in place already.
        for _ in 0..2 {
            let step = service.run(["revert", ""]);
            assert!(step.status.success(), "{step:?}");
            assert_eq!(std::fs::read(path.join("xebec")).unwrap(), b"older");
        }
        assert!(!service.run(["keep", ""]).status.success());
        for name in ["xebec.part", "xebec.previous.part", "xebec.previous"] {
            assert!(!path.join(name).exists(), "{name}");
        }
    }
}
