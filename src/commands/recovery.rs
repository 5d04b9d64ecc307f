//! Implements the disaster recovery commands `xebec cluster restore`, `reset` and `rejoin`. Each is run on a master, and carries out its
//! whole procedure.

mod diff;
mod newer;
mod settings;

use std::path::{Path, PathBuf};

use admin::cluster::ClusterAccess;
use admin::token;
use anyhow::{Context, Result, ensure};
use file_util::atomic_file;
use masters::join_token::{JoinToken, Role, Token};
use masters::{Assurance, Recovered, Restore};
use tokio::task::spawn_blocking;

use super::local_master::LocalMaster;
use super::snapshot::restore_moment;
use crate::cli::continuous_backup::MomentArgs;
use crate::cli::recovery::{RecoveryArgs, RecoveryCommand};
use crate::cli::s3::S3Args;

/// The lifetime of the join token that a rejoin creates. It leaves enough time to start the master by hand if it is not installed as a
/// service.
const TOKEN_TTL: &str = "1h";

pub async fn run(args: RecoveryArgs) -> Result<()> {
    let find = || LocalMaster::find(args.data_dir.as_deref());
    match args.command {
        RecoveryCommand::Settings(args) => return settings::run(args).await,
        RecoveryCommand::KubernetesVersion(args) => {
            return admin::kubernetes_version::run(args.options()).await;
        }
        RecoveryCommand::Promote => {
            return settings::promote(&ClusterAccess::at(&find()?.data_dir)).await;
        }
        RecoveryCommand::Restore { file, moment, token, accept_data_loss, s3 } => {
            let master = find()?;
            let prepared = prepare(&master, file, moment, parse(token)?, &s3, accept_data_loss).await;
            restore(&master, prepared.context("nothing was restored")?).await?;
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
    println!("Start `xebec server` with its usual flags.");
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
    let mut file = file.context("specify a FILE, or --to-time")?;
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

async fn restore(master: &LocalMaster, prepared: Restore) -> Result<()> {
    let version = prepared.kubernetes_version();
    match masters::settings::saved(&master.data_dir).map(|settings| settings.kubernetes_version) {
        Some(current) if current == version => {}
        Some(current) => {
            println!("The cluster changes from Kubernetes {current} to {version}, which the snapshot has.")
        }
        None => println!("The snapshot has Kubernetes {version}."),
    }
    let commit = move || {
        let restored = prepared.commit()?;
        println!("The snapshot is restored, and this master is the cluster's only one.");
        print_next_steps(&restored);
        Ok(())
    };
    master.while_stopped(commit).await
}

async fn reset(master: &LocalMaster, accepts_loss: bool) -> Result<()> {
    let server = existing(master)?;
    // Any other master is stopped before the command.
    let was_ready = master.is_service() && admin::status::is_ready(&ClusterAccess::at(&master.data_dir)).await;
    let (folder, needs_survey) = (server.clone(), master.is_service() && !was_ready && !accepts_loss);
    let had_quorum = needs_survey && spawn_blocking(move || masters::others_have_quorum(&folder)).await??;
    let reset = move || {
        let recovered = masters::reset_store(&server, Assurance { was_ready, had_quorum, accepts_loss })?;
        println!("This master is the cluster's only one.");
        recovered.iter().for_each(print_next_steps);
        Ok(())
    };
    master.while_stopped(reset).await
}

fn print_next_steps(Recovered { aside, others }: &Recovered) {
    if let Some(aside) = aside {
        println!("Its old data is in {}; delete it once the cluster is healthy.", aside.display());
    }
    print!("{others}");
    if !others.is_copy() {
        println!(
            "If you revoked a CA, key or token while this master was not running in the cluster, revoke it again."
        );
        println!("Run `xebec cluster rejoin` on each other master, once this one is ready.");
        println!("A witness is left out too: delete its DATA_DIR/witness, and join it with a new token.");
    }
}

async fn rejoin(master: &LocalMaster, url: Option<String>, token: Option<Token>) -> Result<()> {
    let server = existing(master)?;
    let url = url.or_else(|| masters::successor(&server)).context(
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
