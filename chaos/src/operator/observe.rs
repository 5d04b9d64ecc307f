//! Reads the state of the machines from their files, from systemd and from the API. It runs no command of Xebec.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use bench::Kubeconfig;
use serde_json::Value;
use tokio::runtime::Handle;

use super::site::Site;
use super::state::{Machine, Node, View};
use super::step::Credential;
use crate::cluster::Api;

/// Only a whole view times out, so that a slow response is never taken for a rejection.
const CALL_TIMEOUT: Duration = Duration::MAX;

pub fn all(site: &Site) -> Result<Vec<Machine>> {
    // A master that takes longer counts as not serving.
    let limit = site.timeout / 10;
    let observe = |number: usize| {
        let printed = site.machines[number].run("inspect.sh")?;
        let mut machine: Machine = serde_json::from_str(&printed).context(printed.clone())?;
        machine.view =
            Handle::current().block_on(async { tokio::time::timeout(limit, view(site, number)).await.ok()?.ok() });
        Ok(machine)
    };
    (0..site.machines.len()).map(observe).collect()
}

async fn view(site: &Site, machine: usize) -> Result<View> {
    let admin = site.admin(machine)?;
    let api = &mut Api::new(admin.clone());
    let mut accepted = BTreeSet::new();
    for (id, held) in &site.credentials {
        let config = Kubeconfig { client: held.client.clone(), token: held.token.clone(), ..admin.clone() };
        let is_accepted = if id.0 == Credential::InternalCa {
            site.internal_cas(machine)?.contains(&held.ca_pem)
        } else {
            get(&mut Api::new(config), "/api").await.is_ok()
        };
        if is_accepted {
            accepted.insert(*id);
        }
    }
    let secrets = list(api, "/api/v1/secrets").await.ok().map(|all| {
        let own = all.iter().filter(|secret| secret["metadata"]["namespace"] == "default");
        own.map(|secret| format!("{} {}", name(secret), text(&secret["data"]["value"]))).collect()
    });
    let masters = get(api, "/xebec/masters").await?;
    Ok(View {
        cluster: text(&get(api, "/api/v1/namespaces/kube-system").await?["metadata"]["uid"]),
        members: masters["members"].as_array().into_iter().flatten().map(|member| text(&member["name"])).collect(),
        nodes: nodes(api).await?,
        secrets,
        claims: names(api, "/api/v1/namespaces/default/persistentvolumeclaims").await?,
        config_maps: names(api, "/api/v1/namespaces/default/configmaps").await?,
        replica_sets: names(api, "/apis/apps/v1/namespaces/default/replicasets").await?,
        accepted,
    })
}

async fn nodes(api: &mut Api) -> Result<BTreeMap<String, Node>> {
    let leases = list(api, "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases").await?;
    let read = |node: &Value| {
        let lease = leases.iter().find(|lease| name(lease) == name(node));
        let heartbeat = lease.and_then(|lease| text(&lease["spec"]["renewTime"]).parse().ok()).unwrap_or_default();
        let max_pods = text(&node["status"]["capacity"]["pods"]).parse().unwrap_or_default();
        (name(node), Node { max_pods, heartbeat })
    };
    Ok(list(api, "/api/v1/nodes").await?.iter().map(read).collect())
}

/// Returns the names of the objects that are not being deleted.
async fn names(api: &mut Api, path: &str) -> Result<BTreeSet<String>> {
    let objects = list(api, path).await?;
    Ok(objects.iter().filter(|object| object["metadata"]["deletionTimestamp"].is_null()).map(name).collect())
}

async fn list(api: &mut Api, path: &str) -> Result<Vec<Value>> {
    Ok(serde_json::from_value(get(api, path).await?["items"].take())?)
}

async fn get(api: &mut Api, path: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&api.get(path, CALL_TIMEOUT).await?)?)
}

fn name(object: &Value) -> String {
    text(&object["metadata"]["name"])
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
