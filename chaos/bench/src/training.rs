//! `bench training`: the load on which a profile-guided build is trained (`packaging/training.sh`). No published result is of this load.
//!
//! Tenants of a CI platform come and go, while operators renew Leases and record Events. Afterwards, clients of etcd's API use a store.

mod objects;
mod store;
mod tenant;

use anyhow::Result;
use clap::Args;

use self::tenant::Tenant;
use crate::discovery::watchable;
use crate::fleet::{Client, Kubelets};
use crate::load::objects::{Leases, record_event};
use crate::load::{Comparison, Format, Informer, Session, Size};

const TENANTS: usize = 40;
const TENANTS_A_SECOND: f64 = 0.4;
const NODES: usize = 12;
/// The number of renewals of Leases for each tenant. Most writes of a real cluster are that small.
const RENEWALS: usize = 150;

#[derive(Args)]
pub struct TrainingArgs {
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    size: Size,
}

pub async fn run(args: TrainingArgs) -> Result<()> {
    args.comparison.run(args.size, load).await?;
    let servers = &args.comparison.servers;
    for start in &servers.start {
        let server = start.start(&servers.data_dir.join("store"), servers.masters.into(), &[], &[]).await?;
        let result = store::load(&server, args.size).await;
        server.stop().await?;
        result?;
    }
    Ok(())
}

async fn load(session: &Session) -> Result<()> {
    let kubelets = Kubelets::new(Client::connect(&session.masters, NODES).await?);
    let _stop = kubelets.stop.clone().drop_guard();
    for number in 0..NODES {
        kubelets.join(number).await?;
    }
    session.create_namespace().await?;
    for (path, object) in objects::platform() {
        session.dynamic("platform", 0).apply(&path, &object).await?;
    }
    session.wait_until_served(objects::PIPELINES).await?;
    let mut paths = watchable(session.connection(0)).await?;
    paths.push(objects::OLDER_PIPELINES.into());
    let formats = [Format::Json, Format::Protobuf, Format::Metadata];
    session.inform(paths.iter().flat_map(|path| formats.map(|format| Informer::new(path, format))).collect()).await?;
    let by_label =
        ["app=web", "app=tests", "app=other"].map(|app| Informer::new("/api/v1/pods", Format::Protobuf).selecting(app));
    session.inform(by_label.into()).await?;
    let leases = Leases::acquire(session, 16).await?;

    let count = session.size.of(TENANTS);
    let tenants = session.paced(count, TENANTS_A_SECOND, async |n| Tenant::arrive(session, n).await?.work().await);
    let operators = session.paced(count * RENEWALS, TENANTS_A_SECOND * RENEWALS as f64, async |n| {
        if n.is_multiple_of(10) {
            record_event(session, n).await?;
        }
        leases.renew(session, n).await
    });
    session.step("tenants come and go", async { tokio::try_join!(tenants, operators).map(drop) }).await?;
    kubelets.check()
}
