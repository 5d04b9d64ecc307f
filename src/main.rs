//! The `xebec` binary: it parses and validates flags, wires the components together, and starts and stops the process.

mod allocator;
mod blocked_workers;
mod cli;
mod commands;
mod listeners;
mod logging;
mod nss;
mod panics;
mod pem_file;
mod static_pods;

use std::process::ExitCode;

use admin::errors;
use machine::process;

fn main() -> ExitCode {
    nss::init();
    panics::reported(run)
}

fn run() -> ExitCode {
    // Pages of 2 MB would be resident as a whole for the few kilobytes that are used of many. Not vital.
    let _ = nix::sys::prctl::set_thp_disable(true);
    let cli = match cli::parse(std::env::args_os().collect(), std::env::vars_os()) {
        Ok(cli) => cli,
        Err(error) => return fail(&error),
    };
    match commands::run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if raft_store::restart_wanted() => {
            tracing::warn!("{}; restarting", errors::describe(&error));
            fail(&process::restart())
        }
        Err(error) => fail(&error),
    }
}

/// Prints what failed and why as one line, then any advice, and returns the exit code.
fn fail(error: &anyhow::Error) -> ExitCode {
    if let Some(commands::ExitStatus(status)) = error.downcast_ref() {
        return ExitCode::from(*status);
    }
    eprintln!("error: {}", errors::describe(error));
    if let Some(advice) = errors::advice(error) {
        eprintln!("fix: {advice}");
    }
    ExitCode::FAILURE
}
