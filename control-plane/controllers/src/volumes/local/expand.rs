//! Expands local volumes. When a bound claim requests more storage, the agent grows the volume while pods use it, and then the volume and
//! the claim are updated.

use std::sync::Arc;

use api_client::{EventType, Patch, storage};
use api_machinery::{Quantity, QuantityFormat};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::json;

use super::{NAME, agent};
use crate::context::Context;
use crate::error::Outcome;
use crate::support::Meta;
use crate::volumes::expansion::{self, Stage};

/// The HTTP status with which an agent reports that its node has too little free space.
const INSUFFICIENT_STORAGE: u16 = 507;

/// Expands a claim's volume to `wanted`. Returns whether the volume has grown. If not, the expansion must be retried.
pub(super) async fn expand(
    context: &Context,
    claim: &Arc<PersistentVolumeClaim>,
    volume: &PersistentVolume,
    wanted: Quantity,
) -> Outcome<bool> {
    let record = |event_type, reason: &str, message: String| {
        context.recorder.record(claim, event_type, reason, message);
    };
    let begins = format!("External resizer is resizing volume {}", volume.name());
    record(EventType::Normal, "Resizing", begins);
    let bytes = u64::try_from(wanted.value()).unwrap_or_default();
    match agent::expand(&context.client, volume, bytes).await {
        Ok(made) => {
            let size = Quantity::from_integer(made.bytes, QuantityFormat::BinarySi);
            write_capacity(context, volume, size).await?;
            if !made.ready {
                write_status(context, claim, size, &Stage::LeftToNode).await?;
                return Ok(true);
            }
            write_status(context, claim, size, &Stage::Done).await?;
            let message = "Resize volume succeeded".to_owned();
            record(EventType::Normal, "VolumeResizeSuccessful", message);
            Ok(true)
        }
        Err(status) => {
            let message =
                format!("resize volume \"{}\" by resizer \"{NAME}\" failed: {}", volume.name(), status.message);
            record(EventType::Warning, "VolumeResizeFailed", message);
            if status.code == INSUFFICIENT_STORAGE {
                let stage = Stage::Infeasible(status.message);
                write_status(context, claim, wanted, &stage).await?;
            }
            // There may be space later.
            Ok(false)
        }
    }
}

async fn write_capacity(context: &Context, volume: &PersistentVolume, size: Quantity) -> Outcome {
    if storage::capacity(volume) >= size {
        return Ok(());
    }
    let patch = Patch::Merge(json!({"spec": {"capacity": {"storage": size.to_string()}}}));
    let client = &context.client;
    let patched = client.send_patch::<PersistentVolume>(None, volume.name(), "", &patch);
    Ok(patched.await.map(drop)?)
}

async fn write_status(context: &Context, claim: &PersistentVolumeClaim, size: Quantity, stage: &Stage) -> Outcome {
    let status = Some(expansion::status(claim, size, stage, context.now()));
    if status == claim.status {
        return Ok(());
    }
    let changed = PersistentVolumeClaim { status, ..claim.clone() };
    Ok(context.client.update_status(&changed, &changed.status).await.map(drop)?)
}
