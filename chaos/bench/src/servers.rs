//! The flags that say which control planes a benchmark measures, and under which conditions.

mod conditions;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use testbed::{Preload, SLOW_FSYNC, built};

use super::masters::Masters;
use super::store::Start;
use super::{Connection, Kubeconfig, cpu};

#[derive(Args)]
pub struct Servers {
    /// The kubeconfig of a new, running cluster without nodes. The benchmark leaves its objects in that cluster. Repeat the flag to spread
    /// the load over several masters.
    #[arg(long, value_name = "FILE", required_unless_present = "start")]
    kubeconfig: Vec<PathBuf>,
    /// The process IDs of the control plane that --kubeconfig points to, for measuring its CPU time, memory and disk writes.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub pid: Vec<u32>,
    /// A binary of Xebec, or `scripts/upstream-server.sh`, that is started for each run. May be repeated.
    #[arg(long, value_name = "NAME=PROGRAM", conflicts_with_all = ["kubeconfig", "pid"])]
    pub start: Vec<Start>,
    /// The number of masters to start.
    #[arg(long, default_value_t = 1, conflicts_with = "kubeconfig", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub masters: u8,
    /// The folder for the data and logs of the started servers. Use a real disk on which fsync is not disabled.
    #[arg(long, value_name = "DIR", default_value = "bench-api")]
    pub data_dir: PathBuf,
    /// Delay each of the server's disk syncs by this many milliseconds. This needs a dynamically linked Xebec, and the package slow-fsync
    /// built beside this program.
    #[arg(long, value_name = "MILLISECONDS", conflicts_with = "kubeconfig", value_parser = clap::value_parser!(u64).range(1..=1000))]
    sync_ms: Option<u64>,
    /// Before the benchmark, write small changes until Xebec's change journal is full and drops its oldest entry.
    #[arg(long)]
    full_journal: bool,
    /// Before the benchmark, write this many MB, so that the store reuses its log files [default: 128 for `writes`, otherwise 0]
    #[arg(long, value_name = "MB")]
    pub warm_up_mb: Option<usize>,
}

impl Servers {
    /// Reads the kubeconfigs of the masters that are already running, and returns them. It first sets up the conditions that the flags ask
    /// for: a full change journal or a warm-up.
    pub async fn running(&self) -> Result<Vec<Kubeconfig>> {
        let configs = self.kubeconfig.iter().map(|file| Kubeconfig::read(file));
        let configs = configs.collect::<Result<Vec<_>>>()?;
        self.prepare(&configs[0], &self.pid).await?;
        Ok(configs)
    }

    /// Starts masters, and sets up the conditions that the flags ask for, such as a warm-up or a slow disk. Each master runs under the
    /// command `wrapper`, unless that is empty.
    pub async fn launch(&self, start: &Start, wrapper: &[String]) -> Result<Masters> {
        fs::create_dir_all(&self.data_dir)?;
        let mut command = Vec::new();
        if self.sync_ms.is_some() {
            let variables = self.preload()?.environment(Some(&built(SLOW_FSYNC)?), None)?;
            command.push("env".to_owned());
            command.extend(variables.iter().map(|(name, value)| format!("{name}={value}")));
        }
        command.extend_from_slice(wrapper);
        let masters = Masters::start(&self.wrapped(start, &command)?, self.masters, &self.data_dir).await?;
        if let Err(error) = self.prepare(&masters.configs[0], &masters.pids).await {
            masters.stop().await?;
            return Err(error);
        }
        Ok(masters)
    }

    fn preload(&self) -> Result<Preload> {
        Ok(Preload::of(&self.data_dir.canonicalize()?))
    }

    /// Returns a copy of `start` whose program is a script that runs `COMMAND xebec server …`, so that `command` wraps the server. The
    /// script runs Xebec's other subcommands directly. If `command` is empty, the program is unchanged.
    fn wrapped(&self, start: &Start, command: &[String]) -> Result<Start> {
        let (name, mut program) = (start.name.clone(), start.program.clone());
        if !command.is_empty() {
            let xebec = quoted(&program.display().to_string());
            let command: Vec<_> = command.iter().map(|word| quoted(word)).collect();
            let command = command.join(" ");
            program = self.data_dir.join(format!("{name}.sh"));
            let script =
                format!("#!/bin/sh\n[ \"$1\" = server ] || exec {xebec} \"$@\"\nexec {command} {xebec} \"$@\"\n");
            fs::write(&program, script)?;
            fs::set_permissions(&program, Permissions::from_mode(0o755))?;
        }
        Ok(Start { name, program })
    }

    async fn prepare(&self, master: &Kubeconfig, pids: &[u32]) -> Result<()> {
        let connection = Connection::open(master).await?;
        let warm_up_mb = self.warm_up_mb.unwrap_or(0);
        if self.full_journal {
            conditions::fill_journal(&connection).await?;
        }
        if warm_up_mb > 0 {
            conditions::warm_up(&connection, warm_up_mb).await?;
        }
        if self.full_journal || warm_up_mb > 0 {
            cpu::at_rest(pids).await?;
        }
        if let Some(delay) = self.sync_ms.map(Duration::from_millis) {
            self.preload()?.set_fsync_delay(delay)?;
            conditions::verify_slow_disk(&connection, delay).await?;
        }
        Ok(())
    }
}

/// Returns the text as one word for the shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
