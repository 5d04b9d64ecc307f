//! Records the nodes that each pod was seen bound to. When a watch ends, it is restarted on another master.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value as Json;
use tokio::time::{sleep, timeout};

use crate::cluster::Api;
use crate::failover::PODS;

const CALL_LIMIT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(100);
/// The idle time after which a watch is restarted, because its master may have died without closing the connection.
const SILENCE: Duration = Duration::from_secs(4);

/// The names of the nodes that each pod was seen bound to, by the pod's uid.
pub type Bindings = Rc<RefCell<BTreeMap<String, BTreeSet<String>>>>;

/// Watches pods and records their bindings, until the future is dropped.
pub async fn watch(mut masters: Vec<Api>, bindings: Bindings) {
    for at in (0..masters.len()).cycle() {
        // The next master's list has what the end of this watch has missed.
        let _ = follow(&mut masters[at], &bindings).await;
        sleep(RETRY).await;
    }
}

async fn follow(api: &mut Api, bindings: &Bindings) -> Result<()> {
    let list: Json = serde_json::from_slice(&api.get(PODS, CALL_LIMIT).await?)?;
    for pod in list["items"].as_array().context("items")? {
        note(bindings, pod);
    }
    let version = &list["metadata"]["resourceVersion"];
    let version = version.as_str().context("a version")?;
    let path = format!("{PODS}?watch=1&resourceVersion={version}");
    let mut lines = api.watch(&path, CALL_LIMIT).await?;
    loop {
        let line = timeout(SILENCE, lines.next()).await??;
        let line: Json = line.context("the stream ended")?;
        ensure!(line["type"] != "ERROR", "{line}");
        note(bindings, &line["object"]);
    }
}

fn note(bindings: &Bindings, pod: &Json) {
    let (uid, node) = (&pod["metadata"]["uid"], &pod["spec"]["nodeName"]);
    if let (Some(uid), Some(node)) = (uid.as_str(), node.as_str()) {
        let mut bindings = bindings.borrow_mut();
        let nodes = bindings.entry(uid.to_owned()).or_default();
        nodes.insert(node.to_owned());
    }
}
