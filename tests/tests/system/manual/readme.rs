//! Runs the README's commands as a new user would: starts the cluster (`up`), inspects it, runs `up` again, stops it (`down`), and deletes
//! its data (`clean-data`). Needs root.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::{Kubectl, Output, binary, contains, example_images, free_port, kubectls, repository, run};

/// A runner for the scripts that the Makefile calls. It gives them a temporary directory and separate ports.
struct Scripts {
    directory: tempfile::TempDir,
    flags: String,
}

impl Scripts {
    fn new() -> Result<Self> {
        Ok(Self {
            directory: tempfile::tempdir()?,
            flags: format!(
                "--node-name=node-1 --https-port={} --kubelet-port={} --healthz-port=0 --store-peer-port={} \
                 --store-client-port={}",
                free_port()?,
                free_port()?,
                free_port()?,
                free_port()?
            ),
        })
    }

    fn data_dir(&self) -> std::path::PathBuf {
        self.directory.path().join("data")
    }

    /// Returns the temporary directory that the scripts under test use instead of the user's `~/.kube`.
    fn kube_dir(&self) -> std::path::PathBuf {
        self.directory.path().join("kube")
    }

    fn run(&self, name: &str) -> Result<Output> {
        let images = example_images()?;
        let target = images.parent().context("the archive is in a folder")?;
        let mut command = Command::new(repository().join("scripts").join(name));
        command
            .env("DATA_DIR", self.data_dir())
            .env("RUN_DIR", self.directory.path().join("run"))
            .env_remove("SUDO_USER")
            .env("KUBE_DIR", self.kube_dir())
            .env("CARGO_TARGET_DIR", target)
            .env("XEBEC", binary()?)
            .env("XEBEC_FLAGS", &self.flags);
        run(&mut command, "")
    }

    fn ok(&self, name: &str) -> Result<String> {
        self.run(name)?.ok().with_context(|| name.to_owned())
    }
}

/// The command that each systemd unit starts must exist, accept the unit's flags, and use the configuration that the unit names.
#[test]
fn systemd_units_start_existing_commands_with_valid_flags() -> Result<()> {
    for (part, config) in [("server", "disable-agent: true"), ("agent", "server: https://192.0.2.1:6443")] {
        let path = repository().join(format!("packaging/systemd/xebec-{part}.service"));
        let unit = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart="));
        let words: Vec<&str> = start.context("ExecStart")?.split_whitespace().collect();
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("config.yaml");
        std::fs::write(&file, config)?;
        let named = format!("/etc/xebec/{part}.yaml");
        ensure!(words[..3] == ["/usr/local/bin/xebec", part, "--config"]);
        ensure!(words[3..] == [named.as_str()], "{words:?}");
        let mut command = Command::new(binary()?);
        command.args([part, "--config"]).arg(&file).arg("--help");
        contains(&run(&mut command, "")?.ok()?, "--config")?;
        contains(&unit, "Type=notify")?;
    }
    Ok(())
}

impl Drop for Scripts {
    fn drop(&mut self) {
        for name in ["down.sh", "clean-data.sh"] {
            if let Err(error) = self.ok(name) {
                eprintln!("{error:#}");
            }
        }
    }
}

fn containerds(data_dir: &Path) -> Result<String> {
    let mut command = Command::new("pgrep");
    command.args(["-af", &format!("containerd.*{}", data_dir.display())]);
    Ok(run(&mut command, "")?.stdout)
}

#[test]
fn readme_commands_start_inspect_and_stop_a_cluster() -> Result<()> {
    let scripts = Scripts::new()?;
    let printed = scripts.ok("up.sh")?;
    contains(&printed, "the example is at http://localhost:30080")?;
    let kubeconfig = scripts.kube_dir().join("config");
    let program = kubectls().into_iter().next().context("no kubectl")?;
    let kubectl = Kubectl::new(program, &kubeconfig);
    let everything = kubectl.run("get nodes,all -A")?;
    let everything = everything.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in [
        "node/node-1 Ready control-plane",
        "service/kubernetes ClusterIP 10.43.0.1",
        "service/kube-dns ClusterIP 10.43.0.10",
        "deployment.apps/hello",
    ] {
        contains(&everything, part)?;
    }
    contains(&scripts.ok("up.sh")?, "already running")?;
    ensure!(!containerds(&scripts.data_dir())?.is_empty());
    scripts.ok("down.sh")?;
    ensure!(!kubectl.try_run("get nodes", "")?.success, "it is down");
    scripts.ok("clean-data.sh")?;
    let left: Vec<_> = std::fs::read_dir(scripts.data_dir())?.collect();
    ensure!(left.is_empty(), "{left:?}");
    let left: Vec<_> = std::fs::read_dir(scripts.kube_dir())?.collect();
    ensure!(left.is_empty(), "{left:?}");
    let processes = containerds(&scripts.data_dir())?;
    ensure!(processes.is_empty(), "{processes}");
    Ok(())
}
