//! Tests RBAC decisions from roles and bindings, and that they follow changes.

use api_client::fake::Objects;
use features::Features;
use serde_json::json;

use super::*;
use crate::rbac::bootstrap_objects;

fn user(name: &str, groups: &[&str]) -> UserInfo {
    UserInfo { name: name.into(), groups: groups.iter().map(|g| (*g).into()).collect(), ..UserInfo::default() }
}

fn cluster() -> (Arc<Objects>, Rbac) {
    let objects = Arc::new(Objects::default());
    for object in bootstrap_objects(Features::NEWEST) {
        objects.put(GROUP, object.resource, object.object);
    }
    (objects.clone(), Rbac::new(objects))
}

fn pods<'a>(verb: &'a str, namespace: &'a str) -> AccessQuery<'a> {
    AccessQuery { verb, is_resource: true, resource: "pods", namespace, ..AccessQuery::default() }
}

#[test]
fn the_default_rbac_roles_grant_each_kind_of_user_only_its_intended_permissions() {
    let (_, rbac) = cluster();
    let check = |user: &UserInfo, query: AccessQuery<'_>, expect: bool| {
        assert_eq!(rbac.decide(user, &query).is_allowed(), expect, "{} {query:?}", user.name);
    };
    let anonymous = user("system:anonymous", &["system:unauthenticated"]);
    let someone = user("jane", &["system:authenticated"]);
    let path = |path| AccessQuery { verb: "get", path, ..AccessQuery::default() };
    check(&anonymous, path("/healthz"), true);
    check(&anonymous, path("/version"), true);
    check(&anonymous, path("/api"), false);
    check(&anonymous, pods("list", "default"), false);
    check(&someone, path("/apis/apps/v1"), true);
    check(&someone, path("/metrics"), false);
    check(&someone, pods("list", "default"), false);
    let review = AccessQuery {
        verb: "create",
        is_resource: true,
        group: "authorization.k8s.io",
        resource: "selfsubjectaccessreviews",
        ..AccessQuery::default()
    };
    check(&someone, review, true);
    let info = AccessQuery {
        verb: "get",
        is_resource: true,
        resource: "configmaps",
        namespace: "kube-public",
        name: "cluster-info",
        ..AccessQuery::default()
    };
    check(&anonymous, info, true);
    check(&anonymous, AccessQuery { name: "other", ..info }, false);
    let controller = user("system:serviceaccount:kube-system:replicaset-controller", &["system:authenticated"]);
    check(&controller, pods("create", "x"), true);
    check(&controller, AccessQuery { resource: "secrets", ..pods("get", "x") }, false);
}

#[test]
fn role_bindings_apply_only_in_their_namespace_and_changes_take_effect_at_once() {
    let (objects, rbac) = cluster();
    let jane = user("jane", &[]);
    assert!(!rbac.decide(&jane, &pods("list", "a")).is_allowed());
    let binding = |role: &str| {
        json!({
            "metadata": {"namespace": "a", "name": "b"},
            "roleRef": {"apiGroup": GROUP, "kind": "Role", "name": role},
            "subjects": [{"kind": "User", "name": "jane", "apiGroup": GROUP}],
        })
    };
    objects.put(GROUP, "rolebindings", binding("r"));
    let decision = rbac.decide(&jane, &pods("list", "a"));
    assert_eq!(decision.reason, r#"RBAC: role.rbac.authorization.k8s.io "r" not found"#);
    let role = json!({
        "metadata": {"namespace": "a", "name": "r"},
        "rules": [{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"]}],
    });
    objects.put(GROUP, "roles", role);
    let decision = rbac.decide(&jane, &pods("list", "a"));
    assert_eq!(decision, Decision::allow(r#"RBAC: allowed by RoleBinding "b/a" of Role "r" to User "jane""#));
    assert!(!rbac.decide(&jane, &pods("list", "b")).is_allowed());
    assert!(!rbac.decide(&jane, &pods("list", "")).is_allowed());
    objects.remove(GROUP, "rolebindings", "a", "b");
    assert!(!rbac.decide(&jane, &pods("list", "a")).is_allowed());
}

fn view_binding(namespace: &str, name: &str, subjects: Value) -> Value {
    json!({
        "metadata": {"namespace": namespace, "name": name},
        "roleRef": {"kind": "ClusterRole", "name": "system:aggregate-to-view"},
        "subjects": subjects,
    })
}

#[test]
fn changing_one_binding_keeps_the_other_bindings_of_its_subjects() {
    let (objects, rbac) = cluster();
    let account = user("system:serviceaccount:a:robot", &["staff"]);
    let reason = || rbac.decide(&account, &pods("list", "a")).reason;
    let put = |name, subjects| objects.put(GROUP, "rolebindings", view_binding("a", name, subjects));
    let robot = json!({"kind": "ServiceAccount", "name": "robot"});
    put("first", json!([robot, robot, {"kind": "User", "name": account.name}]));
    put("second", json!([robot]));
    assert!(reason().contains(r#""first/a""#), "{}", reason());
    assert!(reason().ends_with(r#"to ServiceAccount "robot/a""#));
    put("first", json!([{"kind": "User", "name": "staff"}]));
    assert!(reason().contains(r#""second/a""#), "{}", reason());
    put("second", Value::Null);
    assert_eq!(reason(), "");
    put("first", json!([{"kind": "Robot", "name": "x"}, {"kind": "Group", "name": "staff"}]));
    assert!(reason().ends_with(r#"to Group "staff""#), "{}", reason());
}

#[test]
fn rbac_authorizer_reindexes_only_the_role_or_binding_that_has_changed() {
    let (objects, rbac) = cluster();
    let role = RoleRef::deserialize(&view_binding("", "", Value::Null)["roleRef"]).expect("a role");
    let before = rbac.rules_of(&role, "").expect("a default role");
    objects.put(GROUP, "clusterroles", json!({"metadata": {"name": "other"}}));
    objects.put(GROUP, "rolebindings", view_binding("a", "b", json!([])));
    assert!(Arc::ptr_eq(&before, &rbac.rules_of(&role, "").expect("kept")));
}

#[test]
fn relist_removes_rbac_objects_that_no_longer_exist_from_the_index() {
    let (objects, rbac) = cluster();
    let jane = user("jane", &[]);
    for namespace in ["a", "b"] {
        let binding = view_binding(namespace, "b", json!([{"kind": "User", "name": "jane"}]));
        objects.put(GROUP, "rolebindings", binding);
    }
    assert!(rbac.decide(&jane, &pods("list", "a")).is_allowed());
    objects.remove(GROUP, "rolebindings", "a", "b");
    let mut listed = objects.changed_since(GROUP, "rolebindings", None);
    listed.objects.retain(|object| object.json.is_some());
    let index = &mut rbac.state.write().index;
    index.apply(ObjectKind::RoleBinding, &listed);
    assert_eq!(["a", "b"].map(|namespace| index.grants(&jane, namespace).len()), [0, 1]);
}
