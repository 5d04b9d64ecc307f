//! Warns of a way back to a version without systemd's cgroup driver (ADR 0074).

use futures::{StreamExt, stream};
use kube::Client;
use serde_json::Value;

use super::AT_ONCE;
use super::change::Change;
use crate::version::Version;

const SINCE: Version = Version::new(0, 3, 0);

/// Names the nodes that need a reboot afterwards. It is no reason to refuse: their containers keep running.
pub async fn warn(client: &Client, changes: &[Change<'_>]) {
    let goes_back =
        |change: &&Change<'_>| change.to.version < SINCE && SINCE <= change.from.version;
    let names = changes.iter().filter(goes_back);
    let names: Vec<&str> = names.map(|c| c.remote.machine.name.as_str()).collect();
    let ask = async |name| uses_systemd(client, name).await.then_some(name);
    let asked = stream::iter(names).map(ask).buffered(AT_ONCE);
    let found: Vec<Option<&str>> = asked.collect().await;
    let found: Vec<&str> = found.into_iter().flatten().collect();
    if !found.is_empty() {
        println!(
            "Warning: pods on {} use systemd's cgroup driver. Under the older version their containers keep running, \
             but one that ends does not start again until its pod is replaced. Reboot these nodes afterwards, \
             unless they have a --container-runtime-endpoint.",
            found.join(", ")
        );
    }
}

/// False also for a master without a node.
async fn uses_systemd(client: &Client, node: &str) -> bool {
    let request = http::Request::get(format!("/api/v1/nodes/{node}/proxy/configz"));
    let Ok(request) = request.body(Vec::new()) else {
        return false;
    };
    let config = client.request::<Value>(request).await;
    config.is_ok_and(|config| config["kubeletconfig"]["cgroupDriver"] == "systemd")
}
