//! Implements the disaster recovery commands `xebec cluster restore`, `reset`, `rejoin` and `promote`. Each is run on a master, and carries out its
//! whole procedure.

mod diff;
mod newer;
mod purpose;
mod settings;

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::cluster::ClusterAccess;
use admin::{status, token};
use anyhow::{Context, Result, ensure};
use file_util::atomic_file;
use machine::service::{Service, State};
use masters::join_token::{JoinToken, Role, Token};
use masters::{Assurance, Intent, MasterDirectory, Purpose, Recovered, Restore, copy};
use tokio::task::spawn_blocking;

use super::local_master::LocalMaster;
use super::snapshot::restore_moment;
use crate::cli::continuous_backup::MomentArgs;
use crate::cli::recovery::{RecoveryArgs, RecoveryCommand};
use crate::cli::s3::S3Args;

/// The lifetime of the join token that a rejoin creates. It leaves enough time to start the master by hand if it is not installed as a
/// service.
const TOKEN_TTL: &str = "1h";
/// How long a promoted test copy may take to restart at its usual port.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const NEXT_STEPS: &str =
    "If you revoked a CA, key or token while this master was not running in the cluster, revoke it again.
Once this master is ready, run `xebec cluster rejoin --join https://MASTER:6443` on each master that is no longer a member.
A witness is left out too: delete its DATA_DIR/witness, and join it with a new token.";
const TEST_COPY: &str =
    "This master runs a test copy, which leaves the original's masters, nodes, addresses and backups alone.
Its API is at --https-port plus 20000, by default 26443. If the original is lost, run `xebec cluster promote`.";

pub async fn run(args: RecoveryArgs) -> Result<()> {
    let find = || LocalMaster::find(args.data_dir.as_deref());
    match args.command {
        RecoveryCommand::Settings(args) => return settings::run(args).await,
        RecoveryCommand::KubernetesVersion(args) => {
            return admin::kubernetes_version::run(args.options()).await;
        }
        RecoveryCommand::Promote => {
            let master = find()?;
            if promote(&master).await? && !master.is_service() {
                return Ok(());
            }
        }
        RecoveryCommand::Restore { file, purpose, moment, token, accept_data_loss, s3 } => {
            let purpose = purpose.purpose().ok_or_else(purpose::missing)?;
            let master = find()?;
            let intent =
                Intent { purpose, was_ready: is_ready_service(&master).await, has_address: machine::has_address };
            let prepared = prepare(&master, file, moment, parse(token)?, &s3, accept_data_loss).await;
            restore(&master, prepared.context("nothing was restored")?, intent).await?;
        }
        RecoveryCommand::Reset { accept_data_loss } => reset(&find()?, accept_data_loss).await?,
        RecoveryCommand::Diff { old_data, export } => {
            return diff::run(&find()?, old_data, export).await;
        }
        RecoveryCommand::Rejoin { join, token } => rejoin(&find()?, join, parse(token)?).await?,
    }
    let master = find()?;
    if master.is_service() {
        println!("{}", installer::install::MASTER_IS_READY);
        let on_loopback = master.installed.is_some_and(|args| args.specific_bind_address().is_none());
        return installer::install::show_access(&ClusterAccess::at(&master.data_dir), None, on_loopback);
    }
    println!("Start `xebec server` with its usual flags, unless it is waiting already.");
    Ok(())
}

fn parse(token: Option<String>) -> Result<Option<Token>> {
    Token::from_flag(token.as_deref()).context("--token")
}

async fn prepare(
    master: &LocalMaster,
    file: Option<PathBuf>,
    moment: MomentArgs,
    token: Option<Token>,
    s3: &S3Args,
    accepts_loss: bool,
) -> Result<Restore> {
    let server = master.server();
    let downloaded = server.join("downloaded.snapshot");
    if let Some(target) = moment.to_time {
        let archive = master.archive(moment.continuous_backup_dir, s3)?;
        return restore_moment(archive, target, &downloaded, move |moment| {
            Restore::prepare_moment(&server, moment, token.as_ref())
        })
        .await;
    }
    let Some(mut file) = file else {
        return spawn_blocking(move || Restore::prepare_in_place(&server, token.as_ref())).await?;
    };
    if s3.is_given()
        && let Some(bucket) = master.bucket(s3)?
    {
        let name = super::snapshot::find_in_bucket(&bucket, &file.to_string_lossy()).await?;
        println!("Downloading {bucket}/{name}.");
        atomic_file::private_folder(&server)?;
        bucket.download(&name, &downloaded).await?;
        file.clone_from(&downloaded);
    }
    let source = file.clone();
    let prepared = spawn_blocking(move || Restore::prepare(&server, &file, token.as_ref(), accepts_loss)).await?;
    if s3.is_given() {
        atomic_file::remove(&downloaded)?;
    }
    let prepared = prepared?;
    newer::check(master, s3, &source, prepared.revision()).await?;
    Ok(prepared)
}

/// Returns whether the master is ready. One that is no service is stopped before a restore or reset.
async fn is_ready_service(master: &LocalMaster) -> bool {
    // The kubeconfig of a stopped clone leads to the original.
    let runs = || Service::SERVER.init().state().is_ok_and(|(_, state)| state == State::Ready);
    master.is_service() && runs() && status::is_ready(&ClusterAccess::at(&master.data_dir)).await
}

async fn restore(master: &LocalMaster, mut prepared: Restore, intent: Intent) -> Result<()> {
    if master.is_service() || intent.purpose == Purpose::TestCopy {
        let checked = spawn_blocking(move || prepared.check(intent).map(|()| prepared));
        prepared = checked.await?.context("nothing was restored")?;
    }
    let version = prepared.kubernetes_version();
    match masters::settings::saved(&master.data_dir).map(|settings| settings.kubernetes_version) {
        Some(current) if current == version => {}
        Some(current) => {
            println!("The cluster changes from Kubernetes {current} to {version}, which the snapshot has.")
        }
        None => println!("The snapshot has Kubernetes {version}."),
    }
    let server = master.server();
    let commit = move || {
        let restored = prepared.commit(intent)?;
        let attended = (intent.purpose == Purpose::Replace).then(|| masters::attend_restore(&server)).transpose()?;
        println!("The snapshot is restored.");
        print_changes(&restored);
        match intent.purpose {
            Purpose::Replace => println!("{NEXT_STEPS}"),
            Purpose::TestCopy => println!("{TEST_COPY}"),
        }
        Ok(attended)
    };
    master.while_stopped(commit).await.map(drop)
}

async fn reset(master: &LocalMaster, accepts_loss: bool) -> Result<()> {
    let server = existing(master)?;
    let was_ready = is_ready_service(master).await;
    let (folder, needs_survey) = (server.clone(), master.is_service() && !was_ready && !accepts_loss);
    let had_quorum = needs_survey && spawn_blocking(move || masters::others_have_quorum(&folder)).await??;
    let reset = move || {
        let recovered = masters::reset_store(&server, Assurance { was_ready, had_quorum, accepts_loss })?;
        println!("This master is the cluster's only one.");
        recovered.iter().for_each(print_changes);
        if recovered.is_some() && !copy::is_copy(&server) {
            println!("{NEXT_STEPS}");
        }
        Ok(())
    };
    master.while_stopped(reset).await
}

fn print_changes(Recovered { aside, others }: &Recovered) {
    if let Some(aside) = aside {
        println!("Its old data is in {}; delete it once the cluster is healthy.", aside.display());
    }
    others.iter().for_each(|line| println!("{line}"));
}

/// Promotes a copy through its API if that is ready, and otherwise while it is stopped. Returns whether it was ready.
async fn promote(master: &LocalMaster) -> Result<bool> {
    let (server, cluster) = (master.server(), ClusterAccess::at(&master.data_dir));
    let is_stopped = (copy::is_copy(&server) || MasterDirectory::read(&server).awaits_purpose())
        && !status::is_ready(&cluster).await;
    if is_stopped {
        master.while_stopped(move || masters::promote(&server)).await?;
    } else {
        let kubeconfig = || std::fs::read(cluster.path()).ok();
        let before = kubeconfig();
        let restarts = copy::is_test_copy(&server);
        settings::promote(&cluster).await?;
        let restarted = async {
            while restarts && (kubeconfig() == before || !status::is_ready(&ClusterAccess::at(&master.data_dir)).await)
            {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        let restarted = tokio::time::timeout(RESTART_TIMEOUT, restarted).await;
        restarted.context("the copy is promoted, but is not ready at its usual port: run `xebec status`")?;
    }
    println!("This cluster is not a copy any more. Keep the masters of the original switched off.");
    Ok(!is_stopped)
}

async fn rejoin(master: &LocalMaster, url: Option<String>, token: Option<Token>) -> Result<()> {
    let server = existing(master)?;
    let url = url.or_else(|| MasterDirectory::read(&server).successor().map(str::to_owned)).context(
        "this master was not notified of a restore or reset: specify a master of the cluster with --join https://MASTER:6443",
    )?;
    let token = match token {
        Some(Token::Generated(token)) => token,
Some(Token::PreShared(token)) => masters::pre_shared::exchange(&url, Role::Server, &token).await.with_context(|| format!("cannot join at {url}"))?,
        None => make_token(&master.data_dir, &url).await.with_context(|| {
            format!(
                "cannot create a token at {url}; specify another master with --join, or pass --token from `xebec token create --role server`"
            )
        })?,
    };
    println!("Rejoining the cluster at {url}.");
    let request = move || masters::request_rejoin(&server, &url, &token);
    master.while_stopped(request).await
}

async fn make_token(data_dir: &Path, url: &str) -> Result<JoinToken> {
    let cluster = ClusterAccess::at(data_dir);
    let client = cluster.client_of(url).await?;
    token::create(&cluster, client, Role::Server, TOKEN_TTL, "xebec cluster rejoin").await
}

fn existing(master: &LocalMaster) -> Result<PathBuf> {
    let server = master.server();
    ensure!(
        server.is_dir(),
        "there is no master in {}: run this as root on a master, or pass its --data-dir",
        master.data_dir.display()
    );
    Ok(server)
}
