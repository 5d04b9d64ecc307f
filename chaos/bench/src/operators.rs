//! `bench operators`: the steady state of a cluster with five operators, in which no user edits anything. The operators patch statuses,
//! record Events, renew Leases, request and review tokens, and run Jobs, while their informers watch. Each kind of work is measured as a
//! separate step.

mod jobs;
mod tokens;

use anyhow::Result;
use clap::Args;
use serde_json::json;

use crate::discovery::watchable;
use crate::load::crds::{self, Crd, CrdSource};
use crate::load::kinds::{self, APPLICATION, CERTIFICATE, DATABASE, KUSTOMIZATION, PROMETHEUS, SHARDS};
use crate::load::objects::{Leases, core, hash, new_time, record_event};
use crate::load::{Comparison, Format, Informer, Role, Session, Size};

const ARGO_CD: &str = "argocd-application-controller";

#[derive(Args)]
pub struct OperatorsArgs {
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    size: Size,
    #[command(flatten)]
    source: CrdSource,
}

struct Operators<'a> {
    session: &'a Session,
    /// The number of objects of each of the kinds Application (Argo CD), Kustomization (Flux) and Certificate (cert-manager).
    many: usize,
    /// The number of objects of each of the kinds Cluster (CloudNativePG) and Prometheus.
    few: usize,
}

pub async fn run(args: OperatorsArgs) -> Result<()> {
    let crds = args.source.read(args.size)?;
    args.comparison.run(args.size, async |session| load(session, &crds).await).await
}

async fn load(session: &Session, crds: &[Crd]) -> Result<()> {
    let size = session.size;
    // Ten objects have every size, and two requests that overlap never change the same one.
    let operators = Operators { session, many: size.of(100).max(10), few: size.of(10) };
    session.create_namespace().await?;
    let nodes = jobs::Nodes::join(session).await?;
    crds::install(session, crds).await?;
    operators.install().await?;
    let leases = Leases::acquire(session, 20).await?;
    session.inform(informers(session, crds).await?).await?;
    session.settle().await?;

    let reports = session.paced(size.of(400), 40.0, async |n| operators.report(n).await);
    session.step("status patches of Applications", reports).await?;
    let refreshes = session.paced(size.of(50), 15.0, async |n| operators.refresh(n).await);
    session.step("refreshes by an annotation", refreshes).await?;
    let reconciliations = session.paced(size.of(600), 60.0, async |n| operators.reconcile(n).await);
    session.step("reconciliations of four operators", reconciliations).await?;
    let events = session.paced(size.of(400), 80.0, async |n| {
        let path = record_event(session, n).await?;
        let repeated = json!({"count": 2, "lastTimestamp": new_time()});
        session.typed("kustomize-controller", n).strategic_patch(&path, &repeated).await
    });
    session.step("Events, each repeated once", events).await?;
    let renewals = session.paced(size.of(1000), 150.0, async |n| leases.renew(session, n).await);
    session.step("renewals of Leases", renewals).await?;
    let tokens = session.paced(size.of(300), 60.0, async |n| tokens::issue_and_review(session, n).await);
    session.step("tokens and their reviews", tokens).await?;
    let jobs = nodes.run_jobs(session, size.of(60));
    session.step_as(Role::Varying, "Jobs, until their removal", jobs).await
}

async fn informers(session: &Session, crds: &[Crd]) -> Result<Vec<Informer>> {
    // Argo CD watches everything that it might deploy.
    let mut deployable = watchable(session.connection(0)).await?;
    deployable.retain(|path| !["/events", "/leases", "/endpoints"].iter().any(|end| path.ends_with(end)));
    let mut all: Vec<_> = deployable.iter().map(|path| Informer::new(path, Format::Json)).collect();
    // An operator watches its own kinds, and a third program watches their metadata.
    for crd in crds {
        all.extend([Format::Json, Format::Metadata].map(|format| Informer::new(&crd.objects, format)));
    }
    for shard in 0..SHARDS {
        let of_shard = |path: &str, format| Informer::new(path, format).selecting(&format!("shard=s{shard}"));
        all.extend([
            of_shard(&APPLICATION.collection(), Format::Json),
            of_shard(&KUSTOMIZATION.collection(), Format::Json),
            of_shard("/api/v1/pods", Format::Protobuf),
            of_shard("/apis/batch/v1/jobs", Format::Protobuf),
            Informer::new("/api/v1/pods", Format::Protobuf),
            Informer::new("/api/v1/secrets", Format::Metadata),
            Informer::new("/api/v1/configmaps", Format::Metadata),
        ]);
    }
    all.extend([Leases::collection(), core("events")].map(|path| Informer::new(&path, Format::Protobuf)));
    Ok(all)
}

impl Operators<'_> {
    async fn install(&self) -> Result<()> {
        let (session, many, few) = (self.session, self.many, self.few);
        for (kind, count) in
            [(APPLICATION, many), (KUSTOMIZATION, many), (CERTIFICATE, many), (DATABASE, few), (PROMETHEUS, few)]
        {
            session.each(count, async |n| kind.install(&session.dynamic(ARGO_CD, n), n).await).await?;
        }
        Ok(())
    }

    /// Simulates Argo CD's report that it has compared an Application. One time in four, the health of a resource has changed too.
    async fn report(&self, turn: usize) -> Result<()> {
        let (number, round) = (turn % self.many, turn / self.many);
        let mut status = json!({"reconciledAt": new_time()});
        if (number + round).is_multiple_of(4) {
            status["resources"] = kinds::resources(number, Some(round % 12));
        }
        let argo_cd = self.session.dynamic(ARGO_CD, number);
        argo_cd.merge_patch(&APPLICATION.path(number), &json!({"status": status})).await
    }

    /// Simulates the refresh of an Application: Argo CD's server sets an annotation, and its controller removes it.
    async fn refresh(&self, turn: usize) -> Result<()> {
        let number = turn % self.many;
        let path = APPLICATION.path(number);
        let request = json!({"metadata": {"annotations": {"argocd.argoproj.io/refresh": "normal"}}});
        self.session.dynamic("argocd-server", number).merge_patch(&path, &request).await?;
        let done = json!({"metadata": {"annotations": null}, "status": {"reconciledAt": new_time()}});
        self.session.dynamic(ARGO_CD, number).merge_patch(&path, &done).await
    }

    /// Simulates one reconciliation. The operators take turns, and each writes a status in its own way.
    async fn reconcile(&self, turn: usize) -> Result<()> {
        let (one_of_many, one_of_few) = (turn / 4 % self.many, turn / 4 % self.few);
        match turn % 4 {
            0 => self.patch_under_lock(one_of_many, turn).await,
            1 => {
                let cert_manager = self.session.dynamic("cert-manager", one_of_many);
                let mut certificate = cert_manager.get(&CERTIFICATE.path(one_of_many)).await?;
                certificate["status"] = (CERTIFICATE.status)(one_of_many);
                cert_manager.update(&CERTIFICATE.status_path(one_of_many), &certificate).await
            }
            2 => {
                let patch = json!({"status": (DATABASE.status)(one_of_few)});
                let operator = self.session.dynamic("cloudnative-pg", one_of_few);
                operator.merge_patch(&DATABASE.status_path(one_of_few), &patch).await
            }
            _ => {
                let mut prometheus = PROMETHEUS.bare(one_of_few);
                prometheus["status"] = (PROMETHEUS.status)(one_of_few);
                let operator = self.session.dynamic("prometheus-operator", one_of_few);
                operator.apply(&PROMETHEUS.status_path(one_of_few), &prometheus).await
            }
        }
    }

    /// Simulates Flux, which patches the conditions before and after its work, each time with the resourceVersion that it has just read.
    async fn patch_under_lock(&self, number: usize, turn: usize) -> Result<()> {
        let flux = self.session.dynamic("kustomize-controller", number);
        let ready = kinds::condition("Ready", &format!("Applied revision: main@sha1:{}", hash(number, turn)));
        let busy = kinds::condition("Reconciling", "The objects are compared with the source");
        for conditions in [json!([busy, ready]), json!([ready])] {
            let read = flux.get(&KUSTOMIZATION.path(number)).await?;
            let patch = json!({"metadata": {"resourceVersion": read["metadata"]["resourceVersion"]}, "status": {"conditions": conditions}});
            flux.merge_patch(&KUSTOMIZATION.status_path(number), &patch).await?;
        }
        Ok(())
    }
}
