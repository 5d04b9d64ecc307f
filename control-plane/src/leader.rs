//! Scheduler and controllers run where leadership is, and only as long as it lasts.
//!
//! Leadership comes and goes inside the process; losing it never ends the process. Each term starts with informers of
//! its own and gives its fence to every write, so that what a deposed leader still has under way is refused by the store.

use std::sync::Arc;

use api_client::{Backend, Client, Informers, User};
use api_server::{Availability, ObjectReader, aggregate_cluster_roles, keep_quotas};
use bytes::Bytes;
use controllers::{ControllerList, Options};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::control_plane::superuser;
use crate::endpoints::LivingMasters;
use crate::{component_leases, endpoints};

/// The fence of the term that this process leads in; none while it does not lead.
pub type Leadership = watch::Receiver<Option<Bytes>>;

/// Follows leadership as `identity` until `shutdown` is cancelled; returns when everything has stopped.
pub async fn follow(
    backend: Arc<dyn Backend>,
    reader: Arc<dyn ObjectReader>,
    availability: Availability,
    mut options: watch::Receiver<Options>,
    scheduler: scheduler::Configuration,
    identity: String,
    mut leadership: Leadership,
    living: LivingMasters,
    shutdown: CancellationToken,
) {
    loop {
        let fence = leadership.borrow_and_update().clone();
        let term = shutdown.child_token();
        let told = options.borrow_and_update().clone();
        let work = async {
            if let Some(fence) = fence {
                let options = told;
                let living = living.clone();
                lead(
                    &backend,
                    &reader,
                    &availability,
                    options,
                    &scheduler,
                    &identity,
                    fence,
                    living,
                    term.clone(),
                )
                .await;
            }
        };
        let ended = async {
            tokio::select! {
                changed = leadership.changed() => changed.is_err(),
                // A few times in a cluster's life: all begin anew with them.
                Ok(()) = options.changed() => false,
                () = shutdown.cancelled() => true,
            }
        };
        let (stop, ()) = tokio::join!(
            async {
                let stop = ended.await;
                term.cancel();
                stop
            },
            work
        );
        if stop {
            return;
        }
    }
}

async fn lead(
    backend: &Arc<dyn Backend>,
    reader: &Arc<dyn ObjectReader>,
    availability: &Availability,
    options: Options,
    scheduler: &scheduler::Configuration,
    identity: &str,
    fence: Bytes,
    living: LivingMasters,
    term: CancellationToken,
) {
    tracing::info!("leading: starting scheduler and controllers");
    let informers = Informers::new(backend.clone());
    let fence = Some(fence);
    let itself = Client::new(backend.clone(), superuser()).fenced(fence.clone());
    let chosen = options.controllers.clone();
    tokio::join!(
        // First: who starts an informer lends it its parser, and the scheduler's is compiled for speed (docs/adr/0002).
        scheduler::run(
            backend.clone(),
            informers.clone(),
            scheduler.clone(),
            fence.clone(),
            term.clone()
        ),
        endpoints::keep(itself.clone(), living, term.clone()),
        term.clone()
            .run_until_cancelled_owned(availability.clone().keep(backend.clone(), itself)),
        controllers::run_all(
            backend.clone(),
            informers.clone(),
            options,
            fence.clone(),
            term.clone()
        ),
        component_leases::keep(
            backend.clone(),
            identity.to_owned(),
            fence.clone(),
            term.clone()
        ),
        keep_policies(backend, reader, &chosen, fence, term),
    );
    informers.stop();
    tracing::info!("no longer leading: scheduler and controllers have stopped");
}

/// The loops that belong to the API server's own policies: usage of quotas, aggregated cluster roles.
async fn keep_policies(
    backend: &Arc<dyn Backend>,
    reader: &Arc<dyn ObjectReader>,
    chosen: &ControllerList,
    fence: Option<Bytes>,
    term: CancellationToken,
) {
    let client = Client::new(
        backend.clone(),
        User::component("system:kube-controller-manager"),
    )
    .fenced(fence);
    let quotas = async {
        match chosen.runs("resourcequota-controller") {
            true => keep_quotas(client.clone(), reader.clone()).await,
            false => std::future::pending().await,
        }
    };
    let roles = async {
        match chosen.runs("clusterrole-aggregation-controller") {
            true => aggregate_cluster_roles(client.clone(), reader.clone()).await,
            false => std::future::pending().await,
        }
    };
    let both = async { tokio::join!(quotas, roles) };
    tokio::select! {
        ended = both => tracing::error!(?ended, "quotas and aggregated roles are not kept any more"),
        () = term.cancelled() => {}
    }
}
