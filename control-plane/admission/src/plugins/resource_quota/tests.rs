//! Table tests of the ResourceQuota plugin: for given objects, a write yields a rejection message or the new usage.

use std::sync::atomic::Ordering;

use api_client::fake::Objects;
use auth::UserInfo;
use futures::FutureExt;
use futures::future::join_all;

use super::*;

fn quota(hard: Value, used: Value) -> Value {
    json!({
        "metadata": {"namespace": "a", "name": "q"},
        "spec": {"hard": hard},
        "status": {"hard": hard, "used": used},
    })
}

fn pod(name: &str, cpu: Option<&str>) -> Value {
    let requests = cpu.map(|cpu| json!({"requests": {"cpu": cpu}}));
    json!({
        "metadata": {"namespace": "a", "name": name},
        "spec": {"containers": [{"name": "c", "resources": requests.unwrap_or(json!({}))}]},
    })
}

/// Runs the quota plugin on an object, and returns the quota usage that would be committed with it, or the rejection message.
async fn plan_commit(objects: &Arc<Objects>, resource: &str, object: Value) -> Result<Value, String> {
    plan_with(&ResourceQuota::new(objects.clone()), resource, object).await
}

async fn plan_with(plugin: &ResourceQuota, resource: &str, object: Value) -> Result<Value, String> {
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    let attributes = Attributes {
        operation: Operation::Create,
        group: group.into(),
        version: "v1".into(),
        resource: resource.into(),
        subresource: String::new(),
        namespace: "a".into(),
        name: object.name().into(),
        object: Some(object),
        old: None,
        user: Arc::new(UserInfo::default()),
        dry_run: false,
        ..Attributes::default()
    };
    assert!(plugin.handles(&attributes));
    let plan = plugin.plan_commit(&attributes).await.map_err(|s| s.message)?;
    let status = plan.companions.first().map(|write| &write.object["status"]);
    Ok(status.map_or(Value::Null, |status| status["used"].clone()))
}

#[tokio::test]
async fn limited_resources_and_scopes_need_a_quota_that_covers_them() {
    let objects = Arc::new(Objects::default());
    let scope = json!({"scopeName": "PriorityClass", "operator": "In", "values": ["critical"]});
    let limited = json!([{"resource": "pods", "matchContains": ["requests.cpu"], "matchScopes": [scope]}]);
    let document = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "ResourceQuotaConfiguration", "limitedResources": limited});
    let plugin = ResourceQuota::new(objects.clone()).with_limited(Configuration::decode(document).unwrap());
    let create = async |pod| plan_with(&plugin, "pods", pod).await.err().unwrap_or_default();
    let mut critical = pod("p", None);
    critical["spec"]["priorityClassName"] = "critical".into();
    assert_eq!(create(pod("p", None)).await, "");
    assert_eq!(
        create(pod("p", Some("1"))).await,
        "pods \"p\" is forbidden: insufficient quota to consume: requests.cpu"
    );
    assert_eq!(
        create(critical.clone()).await,
        "insufficient quota to match these scopes: [{PriorityClass In [critical]}]"
    );

    let mut covering = quota(json!({"pods": "1"}), json!({"pods": "0"}));
    covering["spec"]["scopeSelector"] = json!({"matchExpressions": [scope]});
    objects.put("", "resourcequotas", covering);
    assert_eq!(create(critical).await, "");
}

#[tokio::test]
async fn writes_are_charged_to_the_quota_and_rejected_beyond_it() {
    let objects = Arc::new(Objects::default());
    let pods = async |pod| plan_commit(&objects, "pods", pod).await;
    assert_eq!(pods(pod("p", None)).await, Ok(Value::Null), "no quota");
    let hard = json!({"pods": "1", "requests.cpu": "1"});
    objects.put("", "resourcequotas", quota(hard.clone(), json!({})));
    let rejection = "pods \"p\" is forbidden: failed quota: q: must specify requests.cpu for: c";
    assert_eq!(pods(pod("p", None)).await, Err(rejection.into()));
    let used = json!({"pods": "1", "requests.cpu": "500m"});
    assert_eq!(pods(pod("p", Some("500m"))).await, Ok(used.clone()));
    let rejection = "pods \"p\" is forbidden: exceeded quota: q, requested: requests.cpu=1500m, used: requests.cpu=0, limited: requests.cpu=1";
    assert_eq!(pods(pod("p", Some("1500m"))).await, Err(rejection.into()));

    objects.put("", "pods", pod("other", Some("500m")));
    objects.put("", "resourcequotas", quota(hard, used));
    let rejection = "pods \"p\" is forbidden: exceeded quota: q, requested: pods=1, used: pods=1, limited: pods=1";
    assert_eq!(pods(pod("p", Some("100m"))).await, Err(rejection.into()));
    objects.remove("", "pods", "a", "other");
    let used = json!({"pods": "1", "requests.cpu": "100m"});
    assert_eq!(pods(pod("p", Some("100m"))).await, Ok(used), "recounted");

    let none = quota(json!({"count/deployments.apps": "0"}), json!({}));
    objects.put("", "resourcequotas", none);
    let rejection = "deployments.apps \"d\" is forbidden: exceeded quota: q, requested: count/deployments.apps=1, used: count/deployments.apps=0, limited: count/deployments.apps=0";
    let deployment = json!({"metadata": {"namespace": "a", "name": "d"}});
    assert_eq!(plan_commit(&objects, "deployments.apps", deployment).await, Err(rejection.into()));
}

#[tokio::test]
async fn rejections_that_wait_together_share_a_recount_and_delay_no_unlimited_kind() {
    let objects = Arc::new(Objects::default());
    objects.put("", "pods", pod("running", None));
    objects.put("", "resourcequotas", quota(json!({"pods": "1"}), json!({"pods": "1"})));
    let plugin = ResourceQuota::new(objects.clone());
    let create = || plan_with(&plugin, "pods", pod("p", None));

    let locks = join_all(plugin.locks.iter().map(|lock| lock.lock())).await;
    let mut waiting = join_all(std::iter::repeat_with(create).take(20));
    assert!((&mut waiting).now_or_never().is_none());
    let config_map = json!({"metadata": {"namespace": "a", "name": "c"}});
    assert_eq!(plan_with(&plugin, "configmaps", config_map).now_or_never(), Some(Ok(Value::Null)));
    drop(locks);
    assert!(waiting.await.iter().all(Result::is_err));
    assert_eq!(objects.visited.load(Ordering::Relaxed), 1);

    objects.remove("", "pods", "a", "running");
    assert_eq!(create().await, Ok(json!({"pods": "1"})), "a later request gets its own recount");
}

/// Checks that quota also applies to status updates of a claim, because a resizer records the requested capacity in
/// `status.allocatedResources` before the volume has grown.
#[test]
fn claim_status_updates_by_a_resizer_are_checked_against_quota() {
    let handles = |field: &str, value: Value| {
        let attributes = Attributes {
            operation: Operation::Update,
            resource: "persistentvolumeclaims".into(),
            subresource: "status".into(),
            namespace: "a".into(),
            object: Some(json!({"status": {field: value}})),
            old: Some(Arc::new(json!({"status": {"phase": "Bound"}}))),
            ..Attributes::default()
        };
        ResourceQuota::new(Arc::new(Objects::default())).handles(&attributes)
    };
    assert!(handles("allocatedResources", json!({"storage": "2Gi"})));
    assert!(handles("currentVolumeAttributesClassName", json!("gold")));
    assert!(!handles("conditions", json!([])));
}

#[test]
fn quota_scopes_select_pods_and_claims() {
    let check = |scope: Value, resource: &str, object: Value, expect: bool| {
        let quota = json!({"spec": {"scopeSelector": {"matchExpressions": [scope]}}});
        let found = scope::matches(&quota, "", resource, &object, Features::NEWEST);
        assert_eq!(found, expect, "{quota} {object}");
    };
    let scope = |name: &str| json!({"scopeName": name, "operator": "Exists"});
    let pods = |name: &str, spec: Value, expect: bool| {
        check(scope(name), "pods", json!({"spec": spec}), expect);
    };
    let deadline = json!({"activeDeadlineSeconds": 5});
    pods("Terminating", deadline.clone(), true);
    pods("Terminating", json!({}), false);
    pods("NotTerminating", deadline, false);
    pods("NotTerminating", json!({}), true);
    let asking = json!({"containers": [{"resources": {"requests": {"cpu": "1"}}}]});
    pods("BestEffort", asking.clone(), false);
    pods("BestEffort", json!({"containers": [{}]}), true);
    pods("NotBestEffort", asking, true);
    pods("NotBestEffort", json!({"containers": [{}]}), false);
    let affinity = |term: Value| json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    let across = affinity(json!({"namespaceSelector": {}}));
    pods("CrossNamespacePodAffinity", across, true);
    pods("CrossNamespacePodAffinity", affinity(json!({})), false);
    // A quota with a scope is about nothing else.
    check(scope("Terminating"), "services", json!({}), false);

    let selects = |operator: &str, class: &str, expect: bool| {
        let of = |name: &str| json!({"scopeName": name, "operator": operator, "values": ["high", "higher"]});
        let pod = json!({"spec": {"priorityClassName": class}});
        check(of("PriorityClass"), "pods", pod, expect);
        let claim = json!({"spec": {"volumeAttributesClassName": class}});
        let classes = of("VolumeAttributesClass");
        check(classes.clone(), "persistentvolumeclaims", claim, expect);
        let claim = json!({"status": {"currentVolumeAttributesClassName": class}});
        check(classes, "persistentvolumeclaims", claim, expect);
    };
    for (operator, high, low, none) in [
        ("In", true, false, false),
        ("NotIn", false, true, true),
        ("Exists", true, true, false),
        ("DoesNotExist", false, false, true),
    ] {
        selects(operator, "high", high);
        selects(operator, "low", low);
        selects(operator, "", none);
    }
}

#[tokio::test]
async fn objects_whose_content_does_not_count_are_never_parsed_for_a_quota() {
    let objects = Arc::new(Objects::default());
    let named = |name: &str| json!({"metadata": {"namespace": "a", "name": name}});
    for name in ["one", "two"] {
        objects.put("example.com", "reports", named(name));
        objects.put("", "configmaps", named(name));
        objects.put("", "events", named(name));
    }
    let hard = json!({"configmaps": "5", "count/events": "5", "count/reports.example.com": "5"});
    objects.put("", "resourcequotas", quota(hard, json!({})));
    let used = json!({"configmaps": "2", "count/events": "0", "count/reports.example.com": "3"});
    assert_eq!(plan_commit(&objects, "reports.example.com", named("three")).await, Ok(used));
    assert_eq!(objects.visited.load(Ordering::Relaxed), 0);
}

/// The exceptions are upstream's: Events, and the kinds that are never stored.
#[test]
fn quotas_apply_to_every_namespaced_kind_that_is_stored() {
    let plugin = ResourceQuota::new(Arc::new(Objects::default()));
    let kinds = api_machinery::KindTable::all();
    let is_exempt = |kind: &&Arc<api_machinery::Kind>| {
        let write = Attributes {
            group: kind.group.to_string(),
            resource: kind.plural.to_string(),
            namespace: "a".into(),
            ..Attributes::default()
        };
        kind.namespaced && !plugin.handles(&write)
    };
    let mut exempt: Vec<_> = kinds.iter().filter(is_exempt).map(|kind| kind.plural.to_string()).collect();
    exempt.sort();
    assert_eq!(exempt, ["bindings", "events", "events", "localsubjectaccessreviews"]);
}

#[test]
fn resource_of_the_whole_pod_excuses_only_itself_since_1_38() {
    use features::{Features, KubernetesVersion};

    let mut pod = pod("p", None);
    pod["spec"]["resources"] = json!({"requests": {"cpu": "1"}});
    let tracked = ["requests.cpu".to_owned(), "requests.memory".to_owned()];
    let missing = |version| usage::missing_requests(&pod, &Vec::from_iter(&tracked), Features::of(version));
    assert_eq!(missing(KubernetesVersion::V1_37), None);
    assert_eq!(missing(KubernetesVersion::V1_38).as_deref(), Some("must specify requests.memory for: c"));
}
