//! Tests that a gRPC client can read and watch a node's pods through the socket of the pods API. Needs root.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_pb::api::core::v1::Pod;
use prost::Message;
use tests::{Cluster, eventually};
use tonic::Streaming;
use xebec_proto::pods::pods_client::PodsClient;
use xebec_proto::pods::{EventType, GetPodRequest, ListPodsRequest, WatchPodsEvent, WatchPodsRequest};

/// The timeout for each condition that these tests wait for. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: app}, spec: {terminationGracePeriodSeconds: 0, \
    containers: [{name: c, image: 'xebec-example:1', command: [sleep, '3600']}]}}";

fn uid(pod: &Pod) -> Option<String> {
    pod.metadata.as_ref()?.uid.clone()
}

/// Reads events until one has this type and a pod that satisfies `holds`, and returns that pod.
async fn next(events: &mut Streaming<WatchPodsEvent>, kind: EventType, holds: impl Fn(&Pod) -> bool) -> Result<Pod> {
    loop {
        let event = tokio::time::timeout(TIMEOUT, events.message()).await;
        let event = event.with_context(|| format!("no event {}", kind.as_str_name()))??;
        let event = event.context("the watch has ended")?;
        let pod = Pod::decode(event.pod.as_slice())?;
        if event.r#type() == kind && holds(&pod) {
            return Ok(pod);
        }
    }
}

#[test]
fn pods_api_client_on_the_node_sees_the_whole_lifecycle_of_a_pod() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let socket = cluster.data_dir().join("agent/kubelet/pods-api/pods-api.sock");
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    let (mut client, mut events) = eventually("the watch begins", TIMEOUT, || {
        runtime.block_on(async {
            let mut client = PodsClient::connect(format!("unix:{}", socket.display())).await?;
            let events = client.watch_pods(WatchPodsRequest {}).await?.into_inner();
            anyhow::Ok((client, events))
        })
    })?;
    eventually("the pod is created", TIMEOUT, || kubectl.run_with("apply -f -", &format!("---\n{POD}")))?;
    let pod_uid = kubectl.run("get pod app -o jsonpath={.metadata.uid}")?;
    let pod_uid = pod_uid.trim().to_owned();
    let is_app = |pod: &Pod| uid(pod).as_ref() == Some(&pod_uid);
    let request = || GetPodRequest { pod_uid: pod_uid.clone() };
    runtime.block_on(async {
        next(&mut events, EventType::InitialSyncComplete, |_| true).await?;
        next(&mut events, EventType::Added, is_app).await?;
        kubectl.run("label pod app seen=yes")?;
        let runs_with_label = |pod: &Pod| {
            let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
            let labels = pod.metadata.as_ref().map(|m| &m.labels);
            phase == Some("Running") && labels.is_some_and(|all| all.contains_key("seen"))
        };
        next(&mut events, EventType::Modified, runs_with_label).await?;
        let listed = client.list_pods(ListPodsRequest {}).await?.into_inner();
        let mut listed = listed.pods.iter().flat_map(|pod| Pod::decode(pod.as_slice()));
        ensure!(listed.any(|pod| is_app(&pod)), "the list lacks the pod");
        let found = client.get_pod(request()).await?.into_inner();
        ensure!(runs_with_label(&Pod::decode(found.pod.as_slice())?));

        kubectl.run("delete pod app --wait=false")?;
        next(&mut events, EventType::Deleted, is_app).await?;
        let code = client.get_pod(request()).await.err().map(|e| e.code());
        ensure!(code == Some(tonic::Code::NotFound), "{code:?}");
        Ok(())
    })
}
