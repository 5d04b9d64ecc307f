//! `xebec token`: creates, lists and deletes join tokens, and changes the pre-shared token.

use admin::token;
use anyhow::Result;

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
        TokenCommand::List => token::list(client).await,
        TokenCommand::Delete { token } => token::delete(client, &token).await,
    }
}
