//! `xebec migrate addons`: lets Xebec take over the function of each add-on of the old cluster, and only then deletes the add-on's
//! workload.
//!
//! The module `survey` reads the cluster and lists the required steps, which are defined in `actions`. An add-on is detected by its
//! workload, and that workload is deleted last, so running the command again completes an interrupted run.

mod actions;
mod survey;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use api_machinery::{ObjectExt, ObjectMutExt};
use file_util::atomic_file;
use serde_json::{Value, json};

use super::plan::{read, section};
use super::{Options, PLAN_ONLY};
use actions::Api;

/// An add-on of the old cluster that Xebec has built in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addon {
    MetricsServer,
    Servicelb,
    LocalPath,
    Coredns,
    KubeProxy,
}

/// The add-ons of the cluster that is being migrated, each with its name, in the order in which the migration retires them.
const ADDONS: [(Addon, &str); 5] = [
    (Addon::MetricsServer, "metrics-server"),
    (Addon::Servicelb, "servicelb"),
    (Addon::LocalPath, "local-path"),
    (Addon::Coredns, "coredns"),
    (Addon::KubeProxy, "kube-proxy"),
];

/// Runs `xebec migrate addons`, which hands the work of the old add-ons over to Xebec and deletes their workloads. It handles the add-ons
/// in `names`, or all add-ons if `names` is empty.
pub async fn run(args: Options, names: &[Addon], client: kube::Client) -> Result<()> {
    let api = Api(client);
    let (mut plans, mut blocked) = (Vec::new(), Vec::new());
    for (addon, name) in ADDONS.into_iter().filter(|(addon, _)| names.is_empty() || names.contains(addon)) {
        let plan = survey::plan(&api, addon).await?;
        let unsupported = plan.unsupported.iter().map(|what| format!("not supported: {what}"));
        let lines = plan.actions.iter().map(ToString::to_string).chain(plan.notes.clone()).chain(unsupported);
        section(name, &Vec::from_iter(lines));
        blocked.extend((!args.skip_unsupported && !plan.unsupported.is_empty()).then_some(name));
        plans.extend((!plan.actions.is_empty()).then_some((name, plan)));
    }
    if plans.is_empty() {
        println!("There is nothing to retire.");
        return Ok(());
    }
    let nodes = api.list("/api/v1/nodes").await?;
    let waiting = Vec::from_iter(nodes.iter().filter(|node| !runs_xebec(node)).map(|node| node.name()));
    ensure!(
        waiting.is_empty(),
        "nothing was changed, because these nodes do not run Xebec or are not Ready: {}",
        waiting.join(", ")
    );
    ensure!(
        blocked.is_empty(),
        "nothing was changed, because Xebec does not support all settings of {}; name the other add-ons, or pass --skip-unsupported",
        blocked.join(" and ")
    );
    if !args.apply {
        println!("{PLAN_ONLY}");
        return Ok(());
    }
    for (name, plan) in plans {
        let file = format!("retired-{name}.json");
        save(Path::new(&file), plan.objects)?;
        for action in &plan.actions {
            let done = action.perform(&api).await;
            done.with_context(|| {
                format!("{name} is not retired yet, and this command can be run again: cannot {action}")
            })?;
        }
        println!("Retired {name}; its old objects are saved in {file}.");
    }
    Ok(())
}

fn runs_xebec(node: &Value) -> bool {
    let is_ready = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
    node.annotation("xebec.io/node-key").is_some() && node.list(&["status", "conditions"]).iter().any(is_ready)
}

/// Saves a backup of the old add-ons' `objects` to `file`. Objects that an earlier run has saved there are kept, because they date from
/// before the migration's first change.
fn save(file: &Path, mut objects: Vec<Value>) -> Result<()> {
    for object in &mut objects {
        object.remove_field(&["status"]);
        for field in ["uid", "resourceVersion", "managedFields", "creationTimestamp", "generation"] {
            object.remove_field(&["metadata", field]);
        }
    }
    if file.exists() {
        let earlier: Value = serde_json::from_str(&read(file)?).with_context(|| format!("in {}", file.display()))?;
        let earlier = earlier.list(&["items"]);
        objects.retain(|object| earlier.iter().all(|saved| id(saved) != id(object)));
        objects.extend_from_slice(earlier);
    }
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    atomic_file::write_private(&std::path::absolute(file)?, format!("{list:#}\n"))?;
    Ok(())
}

fn id(object: &Value) -> [&str; 3] {
    [object.kind(), object.namespace(), object.name()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saving_retired_addon_objects_again_adds_new_ones_and_keeps_the_earlier_copies() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("retired.json");
        let object = |kind: &str, run: u8| json!({"kind": kind, "metadata": {"name": "a"}, "spec": run});
        save(&file, vec![object("Service", 1)]).unwrap();
        save(&file, vec![object("Service", 2), object("Deployment", 2)]).unwrap();
        let saved: Value = serde_json::from_str(&read(&file).unwrap()).unwrap();
        assert_eq!(saved["items"], json!([object("Deployment", 2), object("Service", 1)]));
    }
}
