//! Tests the review kinds with the requests that `kubectl auth can-i` and webhooks send.

use std::sync::Arc;

use api_client::fake::Objects;
use auth::rbac::bootstrap_objects;
use features::Features;

use super::*;
use crate::testing::authentication;

fn reviews() -> Reviews {
    let objects = Arc::new(Objects::default());
    for object in bootstrap_objects(Features::NEWEST) {
        objects.put("rbac.authorization.k8s.io", object.resource, object.object);
    }
    Reviews::new(authentication(objects.clone()), Authorization::new(objects, Features::NEWEST))
}

fn check(kind: &str, spec: Value, expect: Result<Value, &str>) {
    let user = UserInfo { name: "jane".into(), groups: vec!["system:authenticated".into()], ..UserInfo::default() };
    let response = futures::executor::block_on(reviews().create(&user, "a", kind, json!({"spec": spec})));
    let response = response.map(|o| o["status"].clone()).map_err(|s| s.message);
    assert_eq!(response, expect.map_err(String::from), "{kind} {spec}");
}

#[test]
fn access_reviews_report_whether_the_user_is_allowed_to_make_the_request() {
    let pods = json!({"verb": "list", "resource": "pods", "namespace": "a"});
    check("SelfSubjectAccessReview", json!({"resourceAttributes": pods}), Ok(json!({"allowed": false})));
    check(
        "SelfSubjectAccessReview",
        json!({"nonResourceAttributes": {"verb": "get", "path": "/version"}}),
        Ok(json!({
            "allowed": true,
            "reason": "RBAC: allowed by ClusterRoleBinding \"system:discovery\" of ClusterRole \"system:discovery\" to Group \"system:authenticated\"",
        })),
    );
    let masters = json!({"user": "x", "groups": ["system:masters"], "resourceAttributes": pods});
    check("SubjectAccessReview", masters.clone(), Ok(json!({"allowed": true})));
    check("LocalSubjectAccessReview", masters, Ok(json!({"allowed": true})));
    check(
        "LocalSubjectAccessReview",
        json!({"user": "x", "resourceAttributes": {"verb": "get", "resource": "pods", "namespace": "b"}}),
        Err(
            "LocalSubjectAccessReview.authorization.k8s.io \"\" is invalid: spec.resourceAttributes.namespace: Invalid value: \"b\": must match metadata.namespace",
        ),
    );
    check(
        "SubjectAccessReview",
        json!({"resourceAttributes": {"verb": "get"}}),
        Err(
            "SubjectAccessReview.authorization.k8s.io \"\" is invalid: spec.user: Invalid value: \"\": at least one of user or group must be specified",
        ),
    );
}

#[test]
fn self_subject_review_and_token_review_report_the_identity() {
    check(
        "SelfSubjectReview",
        json!({}),
        Ok(json!({"userInfo": {"username": "jane", "groups": ["system:authenticated"]}})),
    );
    check("TokenReview", json!({}), Err("token is required for TokenReview in authentication"));
    let reviews = reviews();
    let bad = futures::executor::block_on(reviews.create(
        &UserInfo::default(),
        "",
        "TokenReview",
        json!({"spec": {"token": "x"}}),
    ));
    assert!(bad.expect("answered")["status"]["error"].as_str().is_some_and(|e| e.contains("invalid bearer token")));
    let rules = futures::executor::block_on(reviews.create(
        &UserInfo::default(),
        "",
        "SelfSubjectRulesReview",
        json!({"spec": {"namespace": "a"}}),
    ));
    assert_eq!(rules.expect("answered")["status"]["incomplete"], false);
}
