//! `xebec cluster diff`: the objects in a master's old data that differ from the cluster's.

use std::collections::HashSet;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use api_machinery::{ObjectExt, ObjectMutExt};
use file_util::atomic_file;
use masters::diff::{Diff, Difference, Kind};
use serde_json::{Value, json};

use crate::commands::local_master::LocalMaster;
use crate::commands::snapshot::save_local;

pub async fn run(master: &LocalMaster, old_data: PathBuf, export: Option<PathBuf>) -> Result<()> {
    // On the same file system, the tables of the old data are linked and not copied.
    let scratch = super::existing(master)?.join(format!("diff-{}", std::process::id()));
    atomic_file::private_folder(&scratch)?;
    let diff = compare(master, old_data, scratch.clone()).await;
    std::fs::remove_dir_all(&scratch)
        .with_context(|| format!("cannot remove {}", scratch.display()))?;
    let diff = diff?;
    if let Some(damage) = &diff.damage {
        eprintln!("warning: the old data may be incomplete: {damage}");
    }
    if diff.differences.is_empty() {
        println!("No object differs.");
    } else {
        // The reader may be `head`.
        let _ = write!(std::io::stdout(), "{}", table(&diff.differences));
    }
    export.map_or(Ok(()), |file| write_list(&diff.differences, &file))
}

async fn compare(master: &LocalMaster, old_data: PathBuf, scratch: PathBuf) -> Result<Diff> {
    let (server, snapshot) = (master.server(), scratch.join("cluster.snapshot"));
    save_local(&master.data_dir, &snapshot)
        .await
        .context("cannot read the cluster's data from this master")?;
    tokio::task::spawn_blocking(move || Diff::of(&server, &old_data, &snapshot, &scratch)).await?
}

fn table(differences: &[Difference]) -> String {
    let mut text = format!("{:18}{:10}KEY\n", "STATE", "REVISION");
    for Difference { kind, entry } in differences {
        let state = match kind {
            Kind::OnlyInOldData => "only in old data",
            Kind::Changed => "changed",
            Kind::OnlyInCluster => "only in cluster",
        };
        text += &format!(
            "{state:18}{:<9} {}\n",
            entry.mod_revision,
            entry.key.escape_ascii()
        );
    }
    text
}

fn write_list(differences: &[Difference], file: &Path) -> Result<()> {
    let mut items = Vec::new();
    for Difference { entry, .. } in differences
        .iter()
        .filter(|found| found.kind != Kind::OnlyInCluster)
    {
        match serde_json::from_slice::<Value>(&entry.value) {
            Ok(object) if object["metadata"].is_object() => items.push(object),
            _ => eprintln!(
                "warning: {} is no API object, and is not exported",
                entry.key.escape_ascii()
            ),
        }
    }
    items.sort_by_key(order_of_creation);
    forget_uids(&mut items);
    let count = items.len();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    atomic_file::write_private(file, &serde_json::to_vec_pretty(&list)?)?;
    eprintln!(
        "Exported {count} objects to {}. Keep those that you need, and pass it to `kubectl apply -f`.",
        file.display()
    );
    Ok(())
}

/// Objects come after what contains them, and workloads after their claims, which controllers would replace with empty ones.
fn order_of_creation(object: &Value) -> usize {
    const FIRST: [&str; 7] = [
        "Namespace",
        "CustomResourceDefinition",
        "PersistentVolume",
        "PersistentVolumeClaim",
        "ServiceAccount",
        "Secret",
        "ConfigMap",
    ];
    let position = FIRST.iter().position(|kind| *kind == object.kind());
    position.unwrap_or(FIRST.len())
}

/// Prepares objects to be created again, with new UIDs. A reference to an old UID would have the garbage collector delete a
/// dependent, and would release a volume.
fn forget_uids(objects: &mut [Value]) {
    let uids: HashSet<String> = objects.iter().map(|one| one.uid().to_owned()).collect();
    let is_exported = |reference: &Value| uids.contains(reference.text(&["uid"]));
    for object in objects {
        for field in ["uid", "resourceVersion", "managedFields"] {
            object.remove_field(&["metadata", field]);
        }
        if let Some(Value::Array(owners)) = object.pointer_mut("/metadata/ownerReferences") {
            owners.retain(|owner| !is_exported(owner));
        }
        // The two then bind by their names.
        match object.kind() {
            "PersistentVolume" if is_exported(&object["spec"]["claimRef"]) => {
                object.remove_field(&["spec", "claimRef", "uid"]);
                object.remove_field(&["spec", "claimRef", "resourceVersion"]);
            }
            "PersistentVolumeClaim" => {
                object.remove_field(&[
                    "metadata",
                    "annotations",
                    "pv.kubernetes.io/bind-completed",
                ]);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_exported_after_their_namespace_and_before_their_workloads() {
        let kinds = [
            "Namespace",
            "PersistentVolume",
            "PersistentVolumeClaim",
            "StatefulSet",
        ];
        let places = kinds.map(|kind| order_of_creation(&json!({"kind": kind})));
        assert!(places.is_sorted_by(|one, next| one < next), "{places:?}");
    }

    #[test]
    fn exported_objects_refer_to_no_uid_that_changes() {
        let annotations = json!({"pv.kubernetes.io/bind-completed": "yes"});
        let mut objects = [
            json!({"kind": "StatefulSet", "metadata": {"uid": "set", "resourceVersion": "1"}}),
            json!({"kind": "PersistentVolumeClaim", "metadata": {"uid": "claim", "annotations": annotations, "ownerReferences": [{"uid": "set"}, {"uid": "other"}]}}),
            json!({"kind": "PersistentVolume", "metadata": {"uid": "a"}, "spec": {"claimRef": {"name": "data", "uid": "claim", "resourceVersion": "2"}}}),
            json!({"kind": "PersistentVolume", "metadata": {"uid": "b"}, "spec": {"claimRef": {"uid": "other"}}}),
        ];
        forget_uids(&mut objects);
        let expected = [
            json!({"kind": "StatefulSet", "metadata": {}}),
            json!({"kind": "PersistentVolumeClaim", "metadata": {"annotations": {}, "ownerReferences": [{"uid": "other"}]}}),
            json!({"kind": "PersistentVolume", "metadata": {}, "spec": {"claimRef": {"name": "data"}}}),
            json!({"kind": "PersistentVolume", "metadata": {}, "spec": {"claimRef": {"uid": "other"}}}),
        ];
        assert_eq!(objects, expected);
    }
}
