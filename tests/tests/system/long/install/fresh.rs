//! A freshly installed machine: real systemd and SSH, no compiler, no route beyond its neighbours.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::{Host, Output, Process, cache, eventually, repository, run};

pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// A command that takes longer is named in the test's output.
const SLOW: Duration = Duration::from_secs(3);

/// All that Xebec or its pods could leave behind.
const TRACES: &str = r"
ip -brief address | awk '{$2 = 0; print}' | sed 's/ fe80.*//'; ip route; ip netns list
nft list ruleset 2>/dev/null | grep -iE 'xebec|kube' || true
grep -E 'xebec|containerd|cni-' /proc/mounts || true
ps -e -o comm= | grep -E 'xebec|containerd|pause|httpd|sleep' || true
find /sys/fs/cgroup -type d -name 'pod*'
find /etc /usr /var /opt -name '*xebec*' -o -name kubelet -o -path '/var/log/pods*' -o -path '/var/log/containers*' -o -path '/var/lib/cni*'
";

pub struct FreshMachine {
    /// Its process 1.
    init: String,
    holder: Process,
    directory: tempfile::TempDir,
    pub host: Host,
}

impl FreshMachine {
    pub fn boot(host: Host, name: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut command = host.command("sh");
        command.arg(repository().join("tests/tests/system/long/install/boot.sh"));
        command
            .arg(cache().context("no home")?.join("root"))
            .arg(directory.path())
            .arg(name);
        let holder = Process::start(&mut command, &directory.path().join("log"))?;
        let init = eventually("systemd starts", WAIT_TIMEOUT, || {
            let child = ["--parent", &holder.pid().to_string(), "--exact", "systemd"];
            run(Command::new("pgrep").args(child), "")?.ok()
        });
        let machine = Self {
            init: init?.trim().to_owned(),
            holder,
            directory,
            host,
        };
        eventually("it has booted", WAIT_TIMEOUT, || {
            machine.run("systemctl is-active multi-user.target ssh")
        })?;
        Ok(machine)
    }

    pub fn home(&self) -> PathBuf {
        format!("/proc/{}/root/root", self.init).into()
    }

    /// Copies a file into root's home.
    pub fn give(&self, file: &Path) -> Result<()> {
        std::fs::copy(file, self.home().join(file.file_name().context("a file")?))?;
        Ok(())
    }

    fn shell(&self, script: &str) -> Result<Output> {
        let mut command = Command::new("nsenter");
        command.args([
            "--all",
            "--target",
            &self.init,
            "sh",
            "-euc",
            &format!("cd\n{script}"),
        ]);
        let path = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
        let environment = [("HOME", "/root"), ("PATH", path)];
        let begun = Instant::now();
        let printed = run(command.env_clear().envs(environment), "");
        if begun.elapsed() > SLOW {
            println!("{:.0?} for {script:?}", begun.elapsed());
        }
        printed
    }

    pub fn run(&self, script: &str) -> Result<String> {
        self.shell(script)?.ok().with_context(|| script.to_owned())
    }

    /// All that a script says which must fail.
    pub fn fail(&self, script: &str) -> Result<String> {
        let printed = self.shell(script)?;
        ensure!(!printed.success, "{script} succeeds: {}", printed.stdout);
        println!("$ {script}\n{}{}", printed.stdout, printed.stderr);
        Ok(printed.stdout + &printed.stderr)
    }

    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        self.run(&format!(
            "kubectl --kubeconfig /var/lib/xebec/server/admin.kubeconfig {arguments}"
        ))
    }

    /// Differs with each start of Xebec's service.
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
        let cleared = self.holder.signal("KILL").and_then(|()| {
            let remove = r#"find /sys/fs/cgroup -depth -type d -path "*/${1##*/}*" -delete"#;
            eventually("its cgroups are empty", WAIT_TIMEOUT, || {
                run(
                    Command::new("sh")
                        .args(["-c", remove, "sh"])
                        .arg(self.directory.path()),
                    "",
                )?
                .ok()
            })
        });
        if let Err(error) = cleared {
            eprintln!("ending a machine: {error:#}");
        }
        assert!(panics.is_err() || std::thread::panicking(), "{panics:?}");
    }
}
