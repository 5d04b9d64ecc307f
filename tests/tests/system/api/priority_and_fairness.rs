//! Tests API Priority and Fairness: its API objects, and how much one tenant's load can affect other tenants.

mod tenants;

use std::time::Duration;

use anyhow::{Result, ensure};
use http::Method;
use serde_json::json;
use tests::{Cluster, contains, eventually, eventually_async};

use crate::raw_client::{Client, NOBODY};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_flow_schema_takes_effect_and_is_dangling_only_while_its_priority_level_is_missing() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--max-requests-inflight=50"])?;
    let (kubectl, client) = (cluster.kubectl()?, Client::of(&cluster).await?);
    let create = |kind: &str, spec| {
        let object = json!({"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": kind, "metadata": {"name": "own"}, "spec": spec});
        kubectl.run_with("create -f - -o jsonpath={.metadata.uid}", &object.to_string())
    };
    let schema = create(
        "FlowSchema",
        json!({"priorityLevelConfiguration": {"name": "own"}, "rules": [{
            "subjects": [{"kind": "User", "user": {"name": "nobody"}}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        }]}),
    )?;
    kubectl.run("wait flowschema own --for=condition=Dangling=True --timeout=90s")?;
    let limited = json!({"nominalConcurrencyShares": 5, "limitResponse": {"type": "Reject"}});
    let level = create("PriorityLevelConfiguration", json!({"type": "Limited", "limited": limited}))?;
    kubectl.run("wait flowschema own --for=condition=Dangling=False --timeout=90s")?;
    for (path, code) in [("/version", 200), ("/debug/api_priority_and_fairness/dump_queues", 403)] {
        eventually_async("the response names both", WAIT_TIMEOUT, || async {
            let request = Client::request(Method::GET, path, &NOBODY, "")?;
            let response = client.http1().await?.send_request(request).await?;
            ensure!(response.status() == code);
            ensure!(response.headers()["x-kubernetes-pf-flowschema-uid"] == schema);
            ensure!(response.headers()["x-kubernetes-pf-prioritylevel-uid"] == level);
            Ok(())
        })
        .await?;
    }
    let metrics = kubectl.run("get --raw /metrics")?;
    for line in [
        "apiserver_flowcontrol_nominal_limit_seats{priority_level=\"own\"} 5\n",
        "apiserver_flowcontrol_lower_limit_seats{priority_level=\"workload-low\"} 10\n",
        "apiserver_flowcontrol_dispatched_requests_total{flow_schema=\"own\",priority_level=\"own\"} 1\n",
        "apiserver_current_inflight_requests{request_kind=\"mutating\"} ",
    ] {
        contains(&metrics, line)?;
    }
    for (table, row) in [
        ("dump_priority_levels", "\nown,0,true,false,0,0,1,0,0,0\n"),
        ("dump_queues", "\nleader-election,15,0,"),
        ("dump_requests?includeRequestDetails=1", ",get,/debug/"),
    ] {
        let text = kubectl.run(&format!("get --raw /debug/api_priority_and_fairness/{table}"))?;
        contains(&text.replace(' ', ""), row)?;
    }
    Ok(())
}

#[test]
fn default_flow_control_objects_are_restored_unless_an_administrator_owns_them() -> Result<()> {
    let mut cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    eventually("the defaults exist", WAIT_TIMEOUT, || {
        kubectl.run("get flowschema probes global-default service-accounts")
    })?;
    for (name, auto_update) in [("global-default", "true"), ("service-accounts", "false")] {
        let annotations = json!({"apf.kubernetes.io/autoupdate-spec": auto_update});
        let patch = json!({"metadata": {"annotations": annotations}, "spec": {"matchingPrecedence": 77}});
        kubectl
            .run_with(&format!("patch flowschema {name} --type=merge --patch-file=/dev/stdin"), &patch.to_string())?;
    }
    kubectl.run("delete flowschema probes --wait=false")?;
    cluster.kill()?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    eventually("the defaults are back", WAIT_TIMEOUT, || {
        let get = "get flowschema probes global-default service-accounts -o jsonpath={..spec.matchingPrecedence}";
        contains(&kubectl.run(get)?, "2 9900 77")
    })
}
