//! Dispatches each command of the CLI. A command that must wire several components together has a submodule here. The others are passed
//! directly to the crate that implements them.

mod agent;
mod certificate;
mod check;
mod cluster_dns;
mod completion;
mod ctr;
mod envtest;
mod etcd_client;
mod import;
mod install;
mod local_master;
mod manual;
mod member;
mod migrate;
mod recovery;
mod run;
mod secrets_encrypt;
mod server;
mod snapshot;
mod status;
mod store;
mod token;
mod ui;
mod witness;

use anyhow::{Context, Result};
use machine::process;

use crate::cli::{Cli, Command};
pub use run::ExitStatus;

/// Runs the `xebec` subcommand that `cli` selects, and returns when it has finished.
pub fn run(cli: Cli) -> Result<()> {
    // The only provider in this process; installing it can only fail if it is there already.
    let _ = tls_verify::provider().install_default();
    if let Command::Server(_) | Command::Agent(_) | Command::Store(_) | Command::Witness(_) = cli.command {
        process::raise_file_limit();
        process::lower_oom_score();
        crate::allocator::trim_periodically();
    }
    match cli.command {
        Command::Server(args) => serve(server::run(*args)),
        Command::Agent(args) => serve(agent::run(*args)),
        Command::Witness(args) => witness::run(&args),
        Command::Run(args) => serve(run::run(*args)),
        Command::TestNode(args) => run::test_node(&args),
        Command::Envtest(args) => envtest::print_folder(&args),
        Command::EnvtestEtcd(args) => envtest::run_etcd(args),
        Command::EnvtestApiServer(args) => runtime()?.block_on(envtest::run_api_server(*args)),
        Command::Token(args) => runtime()?.block_on(token::run(args)),
        Command::Kubeconfig(args) => runtime()?.block_on(admin::kubeconfig::run(args.options())),
        Command::Member(args) => runtime()?.block_on(member::run(args)),
        Command::Store(args) => runtime()?.block_on(store::run(*args)),
        Command::Snapshot(args) => runtime()?.block_on(snapshot::run(args)),
        Command::Cluster(args) => runtime()?.block_on(recovery::run(args)),
        Command::Import(args) => import::run(&args),
        Command::Migrate(args) => runtime()?.block_on(migrate::run(args)),
        Command::SecretsEncrypt(args) => runtime()?.block_on(secrets_encrypt::run(args)),
        Command::Certificate(args) => runtime()?.block_on(certificate::run(args)),
        Command::Status(args) => runtime()?.block_on(status::run(args)),
        Command::History(args) => runtime()?.block_on(admin::history::run(args.options()?)),
        Command::Undo(args) => runtime()?.block_on(admin::history::undo::run(args.options()?)),
        Command::Ui(args) => runtime()?.block_on(ui::run(args)),
        Command::Report(args) => runtime()?.block_on(admin::report::run(args.options())),
        Command::ExplainConnection(args) => runtime()?.block_on(admin::explain_connection::run(args.options())),
        Command::Install(args) => runtime()?.block_on(install::run(args)),
        Command::Uninstall(args) => runtime()?.block_on(installer::uninstall::run(args.purge)),
        Command::Check(args) => runtime()?.block_on(installer::check::report(check::options(&args.role), true)),
        Command::Upgrade(args) => runtime()?.block_on(installer::upgrade::run(args.options())),
        Command::CheckUpgrade { from, to, objects } => {
            runtime()?.block_on(installer::upgrade::check(&from, &to, objects))
        }
        Command::Halt(args) => runtime()?.block_on(installer::halt::run(&args.data_dir, args.purge)),
        Command::Ctr(args) => ctr::run("ctr", "the package containerd", args),
        Command::Crictl(args) => ctr::run("crictl", "a release of kubernetes-sigs/cri-tools", args),
        Command::ClusterDns { cluster_domain, log_level, .. } => cluster_dns::run(&cluster_domain, log_level),
        Command::FenceWatchdog { .. } => Ok(node::fence_watchdog()?),
        Command::PoolStandby { agent_dir, node_name, cluster, addresses } => {
            Ok(node::pool_standby(&agent_dir, &node_name, cluster, &addresses)?)
        }
        Command::Completion { shell } => completion::script(shell),
        Command::Complete { words } => runtime()?.block_on(completion::names(&words)),
        Command::Version => manual::version(),
        Command::Manual { folder } => manual::pages(&folder),
    }
}

/// Runs a command that has a node, and returns even if a thread is still blocked, as on a mount that hangs.
fn serve(command: impl Future<Output = Result<()>>) -> Result<()> {
    const BLOCKED_THREADS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
    let runtime = runtime()?;
    let watchdog = crate::panics::fail_a_test().then(|| crate::blocked_workers::watch(runtime.metrics()));
    let outcome = runtime.block_on(command);
    drop(watchdog);
    runtime.shutdown_timeout(BLOCKED_THREADS_TIMEOUT);
    outcome
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start the runtime")
}
