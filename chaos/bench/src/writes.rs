//! `bench writes`: measures the cost of each kind of write when no writes overlap, and estimates from that the cost of a real day. In a
//! real cluster, most writes arrive alone and share their disk sync with no other. They then cost several times as much as under heavy
//! load.

use std::collections::BTreeMap;

use anyhow::Result;
use clap::Args;
use hyper::Method;
use parking_lot::Mutex;
use prost::Message;
use serde_json::json;

use crate::load::crds::{self, Crd, CrdSource};
use crate::load::kinds::APPLICATION;
use crate::load::objects::{Leases, RENEWALS_A_DAY, core, hash, new_time, record_event};
use crate::load::{Comparison, Format, Informer, Role, Session, Size};
use crate::messages::{ConfigMap, ObjectMeta};

/// The number of writes that the benchmark makes for each kind of write that it measures.
const COUNT: usize = 10_000;
const WRITES_A_SECOND: f64 = 150.0;
const IDLE_SECONDS: usize = 120;
/// The megabytes written as a warm-up. They are enough for Xebec's log to begin reusing old segments instead of zero-filling new ones.
const WARM_UP_MB: usize = 128;

/// The number of objects that are created in a typical day, assuming a hundred an hour.
const CREATIONS_A_DAY: usize = 2_400;
/// The number of updates in a day, for a hundred objects that are each updated every half hour.
const UPDATES_A_DAY: usize = 4_800;
/// The number of status patches in a day, for a hundred Applications that are each patched every three minutes.
const STATUS_PATCHES_A_DAY: usize = 48_000;
/// The number of Events in a day, for a hundred Kustomizations that each get one every ten minutes.
const EVENTS_A_DAY: usize = 14_400;

#[derive(Args)]
pub struct WritesArgs {
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    size: Size,
    #[command(flatten)]
    source: CrdSource,
}

pub async fn run(mut args: WritesArgs) -> Result<()> {
    let mut crds = args.source.read(args.size)?;
    crds.retain(|crd| crd.path.ends_with(&format!("/{}", APPLICATION.crd_name())));
    if !args.comparison.instructions {
        args.comparison.servers.warm_up_mb.get_or_insert(WARM_UP_MB);
    }
    args.comparison.run(args.size, async |session| load(session, &crds).await).await
}

async fn load(session: &Session, crds: &[Crd]) -> Result<()> {
    let (count, applications) = (session.size.of(COUNT), session.size.of(100).max(10));
    let argo_cd = |number| session.dynamic("argocd-application-controller", number);
    session.create_namespace().await?;
    crds::install(session, crds).await?;
    session.each(applications, async |n| APPLICATION.install(&argo_cd(n), n).await).await?;
    let leases = Leases::acquire(session, 10).await?;
    let built_in = [core("configmaps"), core("events"), Leases::collection()];
    let mut informers = Vec::from(built_in.map(|path| Informer::new(&path, Format::Protobuf)));
    informers.push(Informer::new(&APPLICATION.collection(), Format::Json));
    session.inform(informers).await?;
    session.settle().await?;

    session.idle(session.size.of(IDLE_SECONDS)).await?;
    let renew = async |n| leases.renew(session, n).await;
    measure(session, "renew a Lease", RENEWALS_A_DAY, renew).await?;
    let record = async |n| record_event(session, n).await.map(drop);
    measure(session, "record an Event", EVENTS_A_DAY, record).await?;

    let named = (0..count).map(|n| Mutex::new(ObjectMeta::named(&format!("m{n}")).encode_to_vec()));
    let metadata: Vec<_> = named.collect();
    let path = |n: usize| core(&format!("configmaps/m{n}"));
    let create = async |n: usize| write_config_map(session, Method::POST, &core("configmaps"), n, &metadata[n]).await;
    measure(session, "create a ConfigMap", CREATIONS_A_DAY, create).await?;
    let update = async |n: usize| write_config_map(session, Method::PUT, &path(n), n, &metadata[n]).await;
    measure(session, "update a ConfigMap", UPDATES_A_DAY, update).await?;
    let delete = async |n| session.typed("operator", n).delete(&path(n)).await;
    measure(session, "delete a ConfigMap", CREATIONS_A_DAY, delete).await?;

    // This step is the last, because the flushes of its large values would be counted for the next one.
    let patch = async |turn: usize| {
        let (number, patch) = (turn % applications, json!({"status": {"reconciledAt": new_time()}}));
        argo_cd(number).merge_patch(&APPLICATION.path(number), &patch).await
    };
    measure(session, "patch an Application's status", STATUS_PATCHES_A_DAY, patch).await
}

async fn measure(session: &Session, name: &str, daily: usize, write: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
    let count = session.size.of(COUNT);
    let writes = session.alone(count, WRITES_A_SECOND, write);
    session.step_as(Role::Writes { count, daily }, name, writes).await
}

/// Writes a ConfigMap of 1 KB, with the `metadata` that the server returned for its previous write. Successive writes differ in one small
/// value.
async fn write_config_map(
    session: &Session,
    method: Method,
    path: &str,
    number: usize,
    metadata: &Mutex<Vec<u8>>,
) -> Result<()> {
    let lines: Vec<_> = (0..20).map(|at| format!("option{at}: {}", hash(number, at))).collect();
    let data = BTreeMap::from([("config.yaml".into(), lines.join("\n")), ("generated".into(), new_time())]);
    let map = ConfigMap { metadata: metadata.lock().clone(), data };
    let stored = session.typed("operator", number).protobuf(method, path, ("v1", "ConfigMap"), &map).await?;
    *metadata.lock() = stored.metadata;
    Ok(())
}
