//! `xebec status`: the whole status, or one readiness check.

use admin::status;
use anyhow::Result;

use crate::cli::{Check, StatusArgs};

pub async fn run(args: StatusArgs) -> Result<()> {
    let cluster = args.cluster.access();
    match args.check {
        None => status::show(&cluster, args.output.into()).await,
        Some(Check::Api) => status::check_api(cluster).await,
        Some(Check::Node) => status::check_node(&cluster).await,
    }
}
