//! The reconcile loop of the test operator. For each `Fleet` custom resource it maintains a ConfigMap named `NAME-roster`, and it runs the
//! finalizer of Fleets that are deleted.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::events::{Event as Told, EventType, Recorder};
use kube::runtime::finalizer::{Error, Event, finalizer};
use kube::runtime::watcher;
use kube::{Client, Resource, ResourceExt};
use serde_json::json;

use crate::fleet::Fleet;
use crate::register::SERVICE;

/// The delay before a failed reconcile is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

struct Context {
    client: Client,
    recorder: Recorder,
}

pub async fn run(client: Client) {
    let fleets: Api<Fleet> = Api::all(client.clone());
    let rosters: Api<ConfigMap> = Api::all(client.clone());
    let context = Arc::new(Context { recorder: Recorder::new(client.clone(), SERVICE.into()), client });
    let ours = watcher::Config::default().labels("navy.example/roster");
    Controller::new(fleets, watcher::Config::default())
        .owns(rosters, ours)
        .shutdown_on_signal()
        .run(reconcile, |_, _, _| Action::requeue(RETRY_INTERVAL), context)
        .for_each(|done| async move {
            match done {
                Ok((fleet, _)) => println!("kept {fleet}"),
                Err(error) => println!("{error:?}"),
            }
        })
        .await;
}

async fn reconcile(fleet: Arc<Fleet>, context: Arc<Context>) -> Result<Action, Error<kube::Error>> {
    let namespace = fleet.namespace().unwrap_or_default();
    let fleets: Api<Fleet> = Api::namespaced(context.client.clone(), &namespace);
    let step = |event| async {
        match event {
            Event::Apply(fleet) => keep(&fleets, &fleet, &context).await,
            Event::Cleanup(fleet) => take_leave(&fleet, &context).await,
        }
    };
    finalizer(&fleets, "navy.example/leave", fleet, step).await
}

async fn keep(fleets: &Api<Fleet>, fleet: &Fleet, context: &Context) -> kube::Result<Action> {
    let name = fleet.name_any();
    let ships: Vec<String> = (1..=fleet.spec.ships).map(|ship| ship.to_string()).collect();
    let roster = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {
            "name": format!("{name}-roster"),
            "labels": {"navy.example/roster": ""},
            "ownerReferences": [fleet.controller_owner_ref(&())],
        },
        "data": {"ships": ships.join(" ")},
    });
    let ours = PatchParams::apply(SERVICE).force();
    let namespace = fleet.namespace().unwrap_or_default();
    let rosters: Api<ConfigMap> = Api::namespaced(context.client.clone(), &namespace);
    rosters.patch(&format!("{name}-roster"), &ours, &Patch::Apply(&roster)).await?;
    let status = json!({
        "apiVersion": Fleet::api_version(&()),
        "kind": Fleet::kind(&()),
        "status": {"ships": fleet.spec.ships, "observedGeneration": fleet.metadata.generation},
    });
    fleets.patch_status(&name, &ours, &Patch::Apply(&status)).await?;
    Ok(Action::await_change())
}

async fn take_leave(fleet: &Fleet, context: &Context) -> kube::Result<Action> {
    let told = Told {
        type_: EventType::Normal,
        reason: "Disbanded".to_owned(),
        note: Some(format!("{} ships go home", fleet.spec.ships)),
        action: "Disband".to_owned(),
        secondary: None,
    };
    context.recorder.publish(&told, &fleet.object_ref(&())).await?;
    Ok(Action::await_change())
}
