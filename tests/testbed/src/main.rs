//! The `testbed` command, through which shell and Python scripts get clusters, hosts and processes.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use nix::sys::signal::Signal;
use testbed::{Detached, Setup};

/// Runs a cluster of Xebec on this machine, with a network namespace for each master and agent.
///
/// The machines are named master-1, agent-1 and so on. Each has the data directory DIR/NAME, and the files DIR/NAME.pid and
/// DIR/NAME.log.
#[derive(Parser)]
#[command(name = "testbed", version, max_term_width = 110)]
struct Cli {
    /// The directory of the testbed's state, data and logs.
    #[arg(long, global = true, env = "TESTBED_DIR", default_value = "/var/lib/xebec-ha")]
    dir: PathBuf,
    /// Another folder for the logs of new processes, which `down` leaves alone.
    #[arg(long, global = true, value_name = "DIR")]
    logs: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start the cluster, or those of its machines that have ended, and wait until all masters vote and all nodes are Ready.
    Up(Setup),
    /// Remove all processes, containers, hosts and data.
    Down,
    /// Start a command as a process with this name or, without a command, restart that process if it has ended.
    Start {
        name: String,
        /// The command to start, which runs in the caller's network, directory and environment.
        #[arg(last = true)]
        command: Vec<String>,
    },
    /// Send SIGTERM to a process, and wait until it has ended.
    Stop {
        name: String,
        /// Send SIGKILL instead.
        #[arg(long)]
        kill: bool,
    },
    /// Plug in a new host in the place of any former one with that address, and print the file of its network namespace.
    Host {
        /// The last byte of the host's IP address.
        #[arg(value_parser = clap::value_parser!(u8).range(2..=254))]
        number: u8,
    },
}

fn main() -> anyhow::Result<()> {
    let cli = Cli::parse();
    let testbed = Detached::new(&cli.dir, cli.logs.as_deref())?;
    match cli.command {
        Command::Up(setup) => testbed.up(setup),
        Command::Down => testbed.down(),
        Command::Start { name, command } => testbed.start(&name, &command),
        Command::Stop { name, kill: true } => testbed.stop(&name, Signal::SIGKILL),
        Command::Stop { name, kill: false } => testbed.stop(&name, Signal::SIGTERM),
        Command::Host { number } => {
            println!("{}", testbed.host(number)?.display());
            Ok(())
        }
    }
}
