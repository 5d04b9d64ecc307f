//! `xebec member`: lists, removes and promotes masters.

use admin::member::{list, promote, remove, table};
use anyhow::Result;

use crate::cli::{MemberArgs, MemberCommand};

pub async fn run(args: MemberArgs) -> Result<()> {
    let client = args.cluster.access().client().await?;
    let members = match &args.command {
        MemberCommand::List => list(&client).await?,
        MemberCommand::Remove { member } => {
            let before = list(&client).await?;
            let left = remove(&client, member).await?;
            if before.has_witness() && !left.has_witness() {
                println!("Witness {member} was removed, and its process exits.")
            } else {
                println!(
                    "Master {member} was removed, and its process exits. Delete its Node with `kubectl delete node`."
                )
            }
            left
        }
        MemberCommand::Promote { member } => promote(&client, member).await?,
    };
    println!("{}", table(&members));
    Ok(())
}
