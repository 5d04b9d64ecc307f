//! Table tests of the admission plugins: each gives an object, and expects the mutated object or a rejection.

mod mountable_secrets;
mod nodes;
mod optional;
mod permissions;

use api_client::fake::Objects;
use auth::UserInfo;
use jiff::Timestamp;

use super::*;
use crate::interfaces::Operation;
use crate::testing::admission_context;

struct Cluster {
    objects: Arc<Objects>,
    plugins: Vec<Arc<dyn Admission>>,
    user: UserInfo,
}

impl Cluster {
    fn new() -> Self {
        let objects = Arc::new(Objects::default());
        let active = |name: &str| json!({"metadata": {"name": name}, "status": {"phase": "Active"}});
        objects.put("", "namespaces", active("a"));
        objects.put("", "serviceaccounts", json!({"metadata": {"namespace": "a", "name": "default"}}));
        let context = admission_context(&objects);
        let user = UserInfo { name: "jane".into(), ..UserInfo::default() };
        Self { objects, plugins: admission_plugins(&context), user }
    }

    /// Runs all admission plugins on a create, or on an update if `old` is given. `resource` has the form `GROUP:PLURAL/SUBRESOURCE`.
    /// Returns the admitted object and the warnings, or the error message.
    async fn write(&self, resource: &str, object: Value, old: Option<Value>) -> Result<(Value, Vec<String>), String> {
        let (group, resource) = resource.split_once(':').unwrap_or(("", resource));
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let mut attributes = Attributes {
            operation: if old.is_some() { Operation::Update } else { Operation::Create },
            group: group.into(),
            version: "v1".into(),
            resource: resource.into(),
            subresource: subresource.into(),
            namespace: object.namespace().into(),
            name: object.name().into(),
            object: Some(object),
            old: old.map(Arc::new),
            user: Arc::new(self.user.clone()),
            dry_run: true,
            ..Attributes::default()
        };
        let handling: Vec<_> = self.plugins.iter().filter(|p| p.handles(&attributes)).cloned().collect();
        for plugin in &handling {
            plugin.admit(&mut attributes).await.map_err(|s| s.message)?;
        }
        for plugin in &handling {
            plugin.validate(&attributes).await.map_err(|s| s.message)?;
        }
        Ok((attributes.object.expect("kept"), attributes.recorder.warnings()))
    }

    async fn refused(&self, resource: &str, object: Value, expect: &str) {
        assert_eq!(self.write(resource, object, None).await.expect_err("refused"), expect);
    }
}

fn pod(spec: Value) -> Value {
    let mut pod = json!({"metadata": {"namespace": "a", "name": "p"}, "spec": {"containers": [{"name": "c"}]}});
    for (key, value) in spec.as_object().into_iter().flatten() {
        pod["spec"][key] = value.clone();
    }
    pod
}

#[tokio::test]
async fn plain_pod_gets_a_token_volume_and_default_tolerations() {
    let (pod, _) = Cluster::new().write("pods", pod(json!({})), None).await.expect("admitted");
    let volume = pod["spec"]["volumes"][0]["name"].as_str().expect("volume").to_owned();
    assert!(volume.starts_with("kube-api-access-") && volume.len() == 21, "{volume}");
    let mount = json!({"name": volume, "readOnly": true, "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"});
    let namespace = json!({"apiVersion": "v1", "fieldPath": "metadata.namespace"});
    let toleration =
        |key: &str| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
    let expect = json!({
        "containers": [{"name": "c", "volumeMounts": [mount]}],
        "serviceAccountName": "default",
        "serviceAccount": "default",
        "volumes": [{"name": volume, "projected": {
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}},
                {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
                {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": namespace}]}},
            ],
            "defaultMode": 420,
        }}],
        "priority": 0,
        "preemptionPolicy": "PreemptLowerPriority",
        "tolerations": [toleration("node.kubernetes.io/not-ready"), toleration("node.kubernetes.io/unreachable")],
    });
    assert_eq!(pod["spec"], expect);
}

#[tokio::test]
async fn namespace_lifecycle_rejects_creates_in_missing_or_terminating_namespaces() {
    let cluster = Cluster::new();
    let config_map = |namespace: &str| json!({"metadata": {"namespace": namespace, "name": "x"}});
    cluster.refused("configmaps", config_map("gone"), "namespaces \"gone\" not found").await;
    cluster.objects.put("", "namespaces", json!({"metadata": {"name": "b"}, "status": {"phase": "Terminating"}}));
    let reason =
        "configmaps \"x\" is forbidden: unable to create new content in namespace b because it is being terminated";
    cluster.refused("configmaps", config_map("b"), reason).await;
    cluster.write("configmaps", config_map("b"), Some(config_map("b"))).await.expect("updates go on");
}

#[tokio::test]
async fn pod_priority_comes_from_its_priority_class() {
    let cluster = Cluster::new();
    let class = |name: &str, value: i64, default: bool| json!({"metadata": {"name": name}, "value": value, "globalDefault": default, "preemptionPolicy": "Never"});
    cluster.objects.put("scheduling.k8s.io", "priorityclasses", class("high", 1000, false));
    cluster.objects.put("scheduling.k8s.io", "priorityclasses", class("usual", 5, true));
    let (high, _) = cluster.write("pods", pod(json!({"priorityClassName": "high"})), None).await.expect("admitted");
    assert_eq!((&high["spec"]["priority"], &high["spec"]["preemptionPolicy"]), (&json!(1000), &json!("Never")));
    let (usual, _) = cluster.write("pods", pod(json!({})), None).await.expect("admitted");
    assert_eq!((&usual["spec"]["priority"], &usual["spec"]["priorityClassName"]), (&json!(5), &json!("usual")));
    let missing = "pods \"p\" is forbidden: no PriorityClass with name none was found";
    cluster.refused("pods", pod(json!({"priorityClassName": "none"})), missing).await;
    let second = "priorityclasses.scheduling.k8s.io \"new\" is forbidden: PriorityClass usual is already marked as default. Only one default can exist";
    cluster.refused("scheduling.k8s.io:priorityclasses", class("new", 1, true), second).await;
}

#[tokio::test]
async fn limit_range_sets_defaults_and_enforces_bounds() {
    let cluster = Cluster::new();
    let range = json!({
        "metadata": {"namespace": "a", "name": "r"},
        "spec": {"limits": [{
            "type": "Container", "max": {"cpu": "2"}, "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"},
        }]},
    });
    cluster.objects.put("", "limitranges", range);
    let (set, _) = cluster.write("pods", pod(json!({})), None).await.expect("admitted");
    let container = &set["spec"]["containers"][0];
    assert_eq!(container["resources"], json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m"}}));
    let note = "LimitRanger plugin set: cpu request for container c; cpu limit for container c";
    assert_eq!(set["metadata"]["annotations"]["kubernetes.io/limit-ranger"], note);
    let greedy = json!({"containers": [{"name": "c", "resources": {"limits": {"cpu": "3"}}}]});
    let reason = "pods \"p\" is forbidden: maximum cpu usage per Container is 2, but limit is 3";
    cluster.refused("pods", pod(greedy), reason).await;
}

#[tokio::test]
async fn pod_security_rejects_or_warns_about_pods_according_to_the_namespace_labels() {
    let cluster = Cluster::new();
    let label = |mode: &str, level: &str| {
        let labels = json!({format!("pod-security.kubernetes.io/{mode}"): level});
        cluster.objects.put("", "namespaces", json!({"metadata": {"name": "a", "labels": labels}}));
    };
    label("enforce", "baseline");
    cluster.write("pods", pod(json!({})), None).await.expect("baseline allows it");
    let reason = "pods \"p\" is forbidden: violates PodSecurity \"baseline:latest\": host namespaces (hostNetwork=true), hostPath volumes (volume \"v\")";
    let bad = json!({"hostNetwork": true, "volumes": [{"name": "v", "hostPath": {"path": "/"}}]});
    cluster.refused("pods", pod(bad), reason).await;
    label("enforce", "restricted");
    let reason = concat!(
        "pods \"p\" is forbidden: violates PodSecurity \"restricted:latest\": ",
        "allowPrivilegeEscalation != false (container \"c\" must set securityContext.allowPrivilegeEscalation=false), ",
        "unrestricted capabilities (container \"c\" must set securityContext.capabilities.drop=[\"ALL\"]), ",
        "runAsNonRoot != true (pod or container \"c\" must set securityContext.runAsNonRoot=true), ",
        "seccompProfile (pod or container \"c\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")",
    );
    cluster.refused("pods", pod(json!({})), reason).await;
    label("warn", "baseline");
    let deployment = json!({
        "metadata": {"namespace": "a", "name": "d"},
        "spec": {"template": {"spec": {"hostPID": true}}},
    });
    let (_, warnings) = cluster.write("apps:deployments", deployment, None).await.expect("only warned");
    assert_eq!(warnings, ["would violate PodSecurity \"baseline:latest\": host namespaces (hostPID=true)"]);
}

#[tokio::test]
async fn pod_security_labels_are_validated_and_existing_violations_cause_warnings() {
    let cluster = Cluster::new();
    let namespace =
        |level: &str| json!({"metadata": {"name": "a", "labels": {"pod-security.kubernetes.io/enforce": level}}});
    let reason = "Namespace \"a\" is invalid: metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"strict\": must be one of privileged, baseline, restricted";
    cluster.refused("namespaces", namespace("strict"), reason).await;
    for name in ["p", "q"] {
        let mut pod = pod(json!({"hostPID": true}));
        pod["metadata"]["name"] = name.into();
        cluster.objects.put("", "pods", pod);
    }
    let (_, warnings) =
        cluster.write("namespaces", namespace("baseline"), Some(namespace("privileged"))).await.expect("admitted");
    assert_eq!(
        warnings,
        [
            "existing pods in namespace \"a\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "p (and 1 other pod): host namespaces",
        ]
    );
}

#[tokio::test]
async fn bound_pod_gets_the_zone_label_of_its_node() {
    let cluster = Cluster::new();
    let labels = json!({"topology.kubernetes.io/zone": "z", "other": "x"});
    cluster.objects.put("", "nodes", json!({"metadata": {"name": "n", "labels": labels}}));
    let binding = json!({"metadata": {"namespace": "a", "name": "p"}, "target": {"kind": "Node", "name": "n"}});
    for (resource, object) in [("pods/binding", binding), ("pods", pod(json!({"nodeName": "n"})))] {
        let (bound, _) = cluster.write(resource, object, None).await.expect("admitted");
        assert_eq!(bound["metadata"]["labels"], json!({"topology.kubernetes.io/zone": "z"}), "{resource}");
    }
}

#[tokio::test]
async fn admission_plugins_default_and_check_volume_claims_and_certificate_signing_requests() {
    let mut cluster = Cluster::new();
    let class = |name: &str, created: i64| {
        json!({"metadata": {
            "name": name,
            "creationTimestamp": Timestamp::from_second(created).expect("time").to_string(),
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        }})
    };
    cluster.objects.put("storage.k8s.io", "storageclasses", class("old", 1_000));
    cluster.objects.put("storage.k8s.io", "storageclasses", class("new", 2_000));
    let claim = json!({"metadata": {"namespace": "a", "name": "c"}, "spec": {}});
    let (claim, _) = cluster.write("persistentvolumeclaims", claim, None).await.expect("admitted");
    assert_eq!(claim["spec"]["storageClassName"], "new");
    assert_eq!(claim["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    let mut grown = claim.clone();
    grown["spec"]["resources"]["requests"]["storage"] = "2Gi".into();
    let refused = cluster.write("persistentvolumeclaims", grown, Some(claim)).await.expect_err("refused");
    assert_eq!(
        refused,
        "persistentvolumeclaims \"c\" is forbidden: Only bound persistent volume claims can be expanded"
    );

    let signer = "kubernetes.io/kube-apiserver-client";
    let request = json!({"metadata": {"name": "r"}, "spec": {"signerName": signer, "username": "root", "request": ""}});
    let resource = "certificates.k8s.io:certificatesigningrequests";
    let refused = cluster.write(resource, request.clone(), None).await.expect_err("refused");
    assert!(refused.contains("failed to parse CSR"), "{refused}");
    let mut request = request;
    request["spec"]["signerName"] = "example.org/x".into();
    let (recorded, _) = cluster.write(resource, request, None).await.expect("admitted");
    assert_eq!(recorded["spec"]["username"], "jane", "who asked is what the server knows");
    let approval = format!("{resource}/approval");
    let reason = "certificatesigningrequests.certificates.k8s.io \"r\" is forbidden: user not permitted to approve requests with signerName \"example.org/x\"";
    assert_eq!(cluster.write(&approval, recorded.clone(), Some(recorded.clone())).await.expect_err("refused"), reason);
    cluster.user.groups.push("system:masters".into());
    cluster.write(&approval, recorded.clone(), Some(recorded)).await.expect("a superuser may");
}
