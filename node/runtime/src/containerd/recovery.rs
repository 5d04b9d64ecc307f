//! Finds differences between the containers that containerd's CRI plugin lists and those that containerd really has. They occur after a
//! disk was full.
//!
//! The CRI plugin omits a running container if it cannot write the container's status file at startup. A container whose creation failed
//! may stay in containerd's database while its name is given to a new container. containerd refuses to start if two containers have the
//! same name.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use k8s_cri::v1::ContainerState;
use tonic::Status;

use super::api::{Api, Container};
use super::{ContainerdError, ctr};
use crate::cri::Cri;

/// The label on every container and sandbox that CRI has created.
const CRI_LABEL: &str = "io.cri-containerd.kind";
/// The names of the extensions of a containerd container in which containerd's CRI plugin stores its own metadata, as JSON.
const CRI_EXTENSIONS: [&str; 2] = ["io.cri-containerd.container.metadata", "io.cri-containerd.sandbox.metadata"];

/// Returns the ids of the containers and sandboxes that exist in containerd and were created by its CRI plugin, but that are missing from
/// the CRI plugin's lists.
pub(super) async fn unlisted(cri: &Cri) -> Result<Vec<String>, Status> {
    let mut listed: HashSet<String> = HashSet::new();
    listed.extend(cri.list_sandboxes(&[]).await?.into_iter().map(|s| s.id));
    listed.extend(cri.list_containers(&[]).await?.into_iter().map(|c| c.id));
    let mut all = Api::new(cri).containers().await?;
    all.retain(|c| c.labels.contains_key(CRI_LABEL) && !listed.contains(&c.id));
    Ok(all.into_iter().map(|c| c.id).collect())
}

/// Returns whether CRI still lists a container as running although its process has exited.
pub(super) async fn has_unreported_exit(cri: &Cri) -> Result<bool, Status> {
    let mut running = cri.list_containers(&[]).await?;
    running.retain(|c| c.state() == ContainerState::ContainerRunning);
    let live = Api::new(cri).live_tasks().await?;
    Ok(running.iter().any(|c| !live.contains(&c.id)))
}

/// Whether containerd's fatal error is that of two containers or sandboxes with one name.
pub(super) fn is_name_conflict(error: &str) -> bool {
    error.contains("failed to reserve")
}

/// Returns the ids of the containers that have the same CRI name as a newer container. The agent has only ever seen the newest container of
/// each name.
pub(super) fn duplicates(mut containers: Vec<Container>) -> Vec<String> {
    containers.sort_by_key(|c| std::cmp::Reverse(c.created_at));
    let mut names = HashSet::new();
    containers.retain(|c| cri_name(&c.extensions).is_some_and(|name| !names.insert(name)));
    containers.into_iter().map(|c| c.id).collect()
}

fn cri_name(extensions: &HashMap<String, super::api::Any>) -> Option<String> {
    let record = CRI_EXTENSIONS.iter().find_map(|key| extensions.get(*key))?;
    let record: serde_json::Value = serde_json::from_slice(&record.value).ok()?;
    Some(record["Metadata"]["Name"].as_str()?.to_owned())
}

/// Removes a container through CRI. If that fails because containerd has leaked the container's task, it deletes the task and tries again.
pub async fn remove_container(cri: &Cri, id: &str) -> Result<(), Status> {
    match cri.try_remove_container(id).await {
        Err(status) if has_leaked_task(&status) => {
            delete_task(cri.socket(), id).await;
            cri.try_remove_container(id).await
        }
        removed => removed,
    }
}

/// Returns whether a container's removal failed because containerd runs a task for it that CRI does not know. A cancelled `StartContainer`
/// call leaves such a task, which keeps the container's volumes in use indefinitely.
fn has_leaked_task(removal: &Status) -> bool {
    removal.message().contains("cannot delete running task")
}

/// Kills and deletes a container's task, if it has one. If that fails, the container's removal reports the error.
async fn delete_task(socket: &Path, id: &str) {
    if let Err(error) = ctr(socket, &["tasks", "delete", "--force", id]).await {
        tracing::debug!(id, %error, "failed to delete a container's task");
    }
}

/// Kills and removes containers that CRI cannot manage.
pub(super) async fn remove(socket: &Path, ids: &[String]) -> Result<(), ContainerdError> {
    for id in ids {
        tracing::warn!(id, "removing a container that containerd cannot load");
        delete_task(socket, id).await;
        ctr(socket, &["containers", "delete", id]).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::api::{Any, Time};
    use super::*;

    #[test]
    fn only_the_newest_of_several_containerd_containers_with_the_same_name_is_kept() {
        let container = |(id, name, seconds): (&str, &str, i64)| {
            let value = format!(r#"{{"Version":"v1","Metadata":{{"Name":"{name}"}}}}"#).into();
            let record = (CRI_EXTENSIONS[0].to_owned(), Any { value });
            Container {
                id: id.into(),
                created_at: Some(Time { seconds, nanos: 0 }),
                extensions: (!name.is_empty()).then_some(record).into_iter().collect(),
                ..Default::default()
            }
        };
        let all = [
            ("old", "a", 1),
            ("new", "a", 3),
            ("other", "b", 1),
            ("middle", "a", 2),
            ("foreign", "", 1),
            ("foreign too", "", 2),
        ];
        assert_eq!(duplicates(all.map(container).into()), ["middle", "old"]);
    }
}
