//! `xebec token`: creates, lists and deletes join tokens, and changes the pre-shared token and the server token.

use admin::cluster::ClusterAccess;
use admin::{key_rotation, token};
use anyhow::{Context, Result, ensure};

use crate::cli::{TokenArgs, TokenCommand};

pub async fn run(args: TokenArgs) -> Result<()> {
    let cluster = args.cluster.access();
    let client = cluster.client().await?;
    match args.command {
        TokenCommand::Create { role, ttl, description } => {
            let created = token::create(&cluster, client, role.into(), &ttl, &description).await?;
            println!("{created}");
            token::print_hint(&cluster, role.into()).await
        }
        TokenCommand::Rotate { new_token, agent, .. } => token::rotate(&client, new_token, agent).await,
        TokenCommand::RotateServer => rotate_server(&cluster, &client).await,
        TokenCommand::List => token::list(client).await,
        TokenCommand::Delete { token } => token::delete(client, &token).await,
    }
}

async fn rotate_server(cluster: &ClusterAccess, client: &kube::Client) -> Result<()> {
    ensure!(
        cluster.is_local(),
        "nothing was changed: run this as root on a master, or pass its --data-dir, because it ends with a snapshot"
    );
    key_rotation::rotate_server_token(cluster, client).await?;
    eprintln!(
        "Snapshots and moments of the continuous backup from before {:.0} still need the former token, so keep it as long as them.\n\
         With it they reveal the Secrets and join tokens of their time, the CAs and the service-account key. If it has leaked, replace \
         those too (docs/operations.md#rotate).",
        jiff::Timestamp::now()
    );
    let saved = super::snapshot::save_on_demand(&cluster.data_dir()).await;
    saved.context("the token is rotated, but no snapshot has it yet: run `xebec snapshot save`")
}
