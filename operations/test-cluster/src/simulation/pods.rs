//! Writes the status of the pods on simulated Nodes, gives them addresses, and finishes their deletion.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use api_client::{Change, Client, Informer, Informers, ObjectKey, WorkQueue};
use api_machinery::ObjectExt;
use ipnet::{IpAdd, IpNet};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::Value;

use super::{is_simulated, now, pod_status, typed};
use crate::reconcile::{finish_deletion, reconcile};

const BY_NODE: &str = "by node";
const BY_ADDRESS: &str = "by address";

pub(super) async fn run(client: &Client, informers: &Informers, ranges: &[IpNet]) {
    let (pods, nodes, queue) = (&informers.get::<Pod>(), &informers.get::<Node>(), WorkQueue::new());
    pods.add_index(BY_NODE, |pod| Vec::from_iter(pod.spec.as_ref().and_then(|spec| spec.node_name.clone())));
    pods.add_index(BY_ADDRESS, |pod| Vec::from_iter(pod.status.as_ref().and_then(|status| status.pod_ip.clone())));
    let (all, changed) = (pods.clone(), queue.clone());
    nodes.on_change(move |change| {
        if let Change::Applied { old, new } = change
            && old.as_deref().and_then(simulated_address) != simulated_address(new)
        {
            for pod in all.by_index(BY_NODE, &ObjectKey::of(&**new).name) {
                changed.add(ObjectKey::of(&*pod));
            }
        }
    });
    let cursor = &AtomicU32::new(0);
    let sync = |mut pod: Value| async move {
        let node = nodes.get(&ObjectKey::new("", pod.text(&["spec", "nodeName"])));
        let Some(host) = node.as_deref().and_then(simulated_address) else {
            return Ok(());
        };
        let status = pod_status::next(&pod, host, || free_addresses(pods, ranges, cursor), &now());
        if status == pod["status"] {
            return finish_deletion(client, &pod).await;
        }
        pod["status"] = status;
        let pod = typed::<Pod>(pod)?;
        client.send_status(&pod, &pod.status).await.map(drop)
    };
    reconcile(pods.clone(), queue, sync).await;
}

fn simulated_address(node: &Node) -> Option<IpAddr> {
    let addresses = node.status.as_ref().filter(|_| is_simulated(node))?.addresses.as_ref()?;
    addresses.iter().find_map(|address| address.address.parse().ok())
}

/// Returns one free address from each range, or none if all are taken. Addresses are allocated round-robin, because the informer may not
/// show the latest allocations yet.
fn free_addresses(pods: &Informer<Pod>, ranges: &[IpNet], cursor: &AtomicU32) -> Vec<IpAddr> {
    let bits = ranges.iter().map(|range| range.max_prefix_len() - range.prefix_len()).fold(24, u8::min);
    // Without the addresses of network, gateway and broadcast.
    let size = (1_u32 << bits).saturating_sub(3);
    let mut candidates = (0..size).map(|_| {
        let offset = 2 + cursor.fetch_add(1, Ordering::Relaxed) % size;
        Vec::from_iter(ranges.iter().map(|range| match range.network() {
            IpAddr::V4(first) => IpAddr::V4(first.saturating_add(offset)),
            IpAddr::V6(first) => IpAddr::V6(first.saturating_add(u128::from(offset))),
        }))
    });
    candidates
        .find(|all| all.iter().all(|one| pods.count_by_index(BY_ADDRESS, &one.to_string()) == 0))
        .unwrap_or_default()
}
