//! Tests in which several managers write the same object, following the documented behaviour of server-side apply.

use serde_json::json;

use super::track::MAX_UPDATE_MANAGERS;
use super::*;

struct Scenario {
    kind: (&'static str, &'static str, &'static str),
    live: Option<Value>,
    seconds: u32,
}

impl Scenario {
    fn new(group: &'static str, version: &'static str, kind: &'static str) -> Scenario {
        Scenario { kind: (group, version, kind), live: None, seconds: 0 }
    }

    fn with_writer<T>(
        &mut self,
        manager: &str,
        subresource: &str,
        act: impl FnOnce(&FieldManager<'_, BuiltInType>, Option<&Value>) -> T,
    ) -> T {
        self.seconds += 1;
        let (group, version, kind) = self.kind;
        let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
        let now = format!("2026-01-01T00:00:{:02}Z", self.seconds);
        let reset = match subresource {
            "status" => FieldSet::of_fields(&[&["spec"]]),
            _ => FieldSet::of_fields(&[&["status"]]),
        };
        let writer = FieldManager {
            object_type: BuiltInType::of(Schema::newest(), group, version, kind).expect("a known kind"),
            api_version: &api_version,
            manager,
            subresource,
            reset: &reset,
            now: &now,
            versions: None,
        };
        act(&writer, self.live.as_ref())
    }

    fn object(&self, rest: Value) -> Value {
        let (group, version, kind) = self.kind;
        let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
        let mut object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}});
        for (key, value) in rest.as_object().expect("an object") {
            if key == "metadata" {
                for (key, value) in value.as_object().expect("an object") {
                    object["metadata"][key] = value.clone();
                }
            } else {
                object[key] = value.clone();
            }
        }
        object
    }

    fn apply(&mut self, manager: &str, rest: Value, force: bool) -> Result<(), ApplyError> {
        let config = self.object(rest);
        let mut new = self.with_writer(manager, "", |writer, live| apply(writer, live, &config, force))?;
        self.store(&mut new);
        Ok(())
    }

    fn update(&mut self, manager: &str, subresource: &str, change: impl FnOnce(&mut Value)) {
        let mut new = self.live.clone().unwrap_or_else(|| self.object(json!({})));
        change(&mut new);
        self.decode(&mut new);
        let mut new = self.with_writer(manager, subresource, |writer, live| update_managed_fields(writer, live, new));
        self.store(&mut new);
    }

    fn decode(&self, value: &mut Value) {
        let (group, version, kind) = self.kind;
        let id = Schema::newest().kind(group, version, kind).expect("a known kind");
        let unknown = decode(Schema::newest(), id, value, Form::Complete).expect("fits");
        assert_eq!(unknown, vec![]);
    }

    fn store(&mut self, new: &mut Value) {
        self.decode(new);
        self.live = Some(new.clone());
    }

    fn get(&self, pointer: &str) -> Value {
        self.live.as_ref().and_then(|live| live.pointer(pointer)).cloned().unwrap_or_default()
    }

    /// Returns one line per manager, with its operation, subresource and owned fields.
    fn owners(&self) -> Vec<String> {
        let list = self.get("/metadata/managedFields");
        let entries = list.as_array().cloned().unwrap_or_default();
        let line = |entry: Value| {
            let text = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
            format!("{} {}{} {}", text("manager"), text("operation"), text("subresource"), entry["fieldsV1"])
        };
        entries.into_iter().map(line).collect()
    }
}

#[test]
fn server_side_apply_makes_the_manager_an_owner_of_each_field_that_it_sends() {
    let mut scenario = Scenario::new("", "v1", "ConfigMap");
    scenario.apply("one", json!({"data": {"a": "1", "b": "2"}}), false).expect("creates");
    assert_eq!(scenario.owners(), [r#"one Apply {"f:data":{"f:a":{},"f:b":{}}}"#]);
    // The same again changes nothing, its time neither.
    let before = scenario.live.clone();
    scenario.apply("one", json!({"data": {"a": "1", "b": "2"}}), false).expect("changes nothing");
    assert_eq!(scenario.live, before);
    // Another manager may state the same value: both own it.
    scenario.apply("two", json!({"data": {"a": "1", "c": "3"}}), false).expect("shares");
    let rejected = scenario.apply("two", json!({"data": {"a": "9", "c": "3"}}), false).expect_err("one owns a");
    assert_eq!(rejected.to_string(), r#"Apply failed with 1 conflict: conflict with "one": .data.a"#);
    // What is no longer stated goes, unless somebody else owns it.
    scenario.apply("one", json!({"data": {}}), false).expect("lets go");
    assert_eq!(scenario.get("/data"), json!({"a": "1", "c": "3"}));
    scenario.apply("two", json!({"data": {"a": "9"}}), false).expect("is the only owner");
    assert_eq!(scenario.get("/data"), json!({"a": "9"}));
}

#[test]
fn forced_apply_takes_over_conflicting_fields() {
    let mut scenario = Scenario::new("apps", "v1", "Deployment");
    let labels = json!({"matchLabels": {"a": "b"}});
    scenario
        .apply("one", json!({"spec": {"replicas": 1, "selector": labels, "paused": true}}), false)
        .expect("creates");
    scenario.apply("two", json!({"spec": {"replicas": 2, "paused": true}}), true).expect("forces");
    assert_eq!(scenario.get("/spec/replicas"), 2);
    assert_eq!(
        scenario.owners(),
        [
            r#"one Apply {"f:spec":{"f:paused":{},"f:selector":{}}}"#,
            r#"two Apply {"f:spec":{"f:paused":{},"f:replicas":{}}}"#,
        ]
    );
    let rejected = scenario.apply(
        "one",
        json!({"spec": {"replicas": 3, "selector": {"matchLabels": {"a": "c"}}, "paused": false}}),
        false,
    );
    assert_eq!(
        rejected.expect_err("two owns them").to_string(),
        "Apply failed with 2 conflicts: conflicts with \"two\":\n- .spec.paused\n- .spec.replicas"
    );
}

#[test]
fn server_side_apply_merges_list_items_by_their_keys() {
    let mut scenario = Scenario::new("", "v1", "Pod");
    let spec = |containers: Value| json!({"spec": {"containers": containers}});
    scenario
        .apply("one", spec(json!([{"name": "a", "image": "1"}, {"name": "b", "image": "1"}])), false)
        .expect("creates");
    scenario
        .apply("two", spec(json!([{"name": "c", "image": "1"}, {"name": "a", "stdin": true}])), false)
        .expect("adds");
    let names = |scenario: &Scenario| {
        let list = scenario.get("/spec/containers");
        list.as_array()
            .expect("a list")
            .iter()
            .map(|c| c["name"].as_str().expect("named").to_owned())
            .collect::<String>()
    };
    assert_eq!(names(&scenario), "cab");
    scenario.apply("one", spec(json!([{"name": "b", "image": "1"}])), false).expect("lets a go");
    // Two still owns item a, so that only one's image of it goes.
    assert_eq!(names(&scenario), "cab");
    assert_eq!(scenario.get("/spec/containers/1"), json!({"name": "a", "stdin": true, "resources": {}}));
    scenario.apply("two", spec(json!([{"name": "c", "image": "1"}])), false).expect("lets a go too");
    assert_eq!(names(&scenario), "cb");
    assert_eq!(
        scenario.owners()[1],
        r#"two Apply {"f:spec":{"f:containers":{"k:{\"name\":\"c\"}":{".":{},"f:image":{},"f:name":{}}}}}"#
    );
}

#[test]
fn apply_tracks_set_items_and_ports_individually_and_an_atomic_map_as_one_field() {
    let mut scenario = Scenario::new("", "v1", "Service");
    scenario
        .apply(
            "one",
            json!({"metadata": {"finalizers": ["x/1"]}, "spec": {"selector": {"a": "b"}, "ports": [{"port": 80}]}}),
            false,
        )
        .expect("creates");
    assert_eq!(
        scenario.owners(),
        [concat!(
            r#"one Apply {"f:metadata":{"f:finalizers":{"v:\"x/1\"":{}}},"f:spec":{"f:ports":"#,
            r#"{"k:{\"port\":80,\"protocol\":\"TCP\"}":{".":{},"f:port":{}}},"f:selector":{}}}"#
        )]
    );
    let rejected =
        scenario.apply("two", json!({"spec": {"selector": {"c": "d"}}}), false).expect_err("a selector is one field");
    assert_eq!(rejected.to_string(), r#"Apply failed with 1 conflict: conflict with "one": .spec.selector"#);
    scenario.apply("two", json!({"metadata": {"finalizers": ["x/2"]}}), false).expect("adds to the set");
    assert_eq!(scenario.get("/metadata/finalizers"), json!(["x/1", "x/2"]));
}

#[test]
fn updates_take_ownership_of_the_fields_that_they_change() {
    let mut scenario = Scenario::new("apps", "v1", "Deployment");
    scenario.apply("one", json!({"spec": {"replicas": 1, "paused": true}}), false).expect("creates");
    scenario.update("scaler", "", |object| object["spec"]["replicas"] = 5.into());
    scenario.update("controller", "status", |object| object["status"] = json!({"replicas": 5}));
    assert_eq!(
        scenario.owners(),
        [
            r#"one Apply {"f:spec":{"f:paused":{}}}"#,
            r#"scaler Update {"f:spec":{"f:replicas":{}}}"#,
            r#"controller Updatestatus {"f:status":{"f:replicas":{}}}"#,
        ]
    );
    let rejected =
        scenario.apply("one", json!({"spec": {"replicas": 1, "paused": true}}), false).expect_err("scaler owns it");
    assert_eq!(
        rejected.to_string(),
        r#"Apply failed with 1 conflict: conflict with "scaler" using apps/v1: .spec.replicas"#
    );
    scenario.update("one", "", |object| {
        object["spec"].as_object_mut().expect("an object").shift_remove("replicas");
    });
    assert_eq!(scenario.owners().len(), 2, "nobody owns a removed field: {:?}", scenario.owners());
}

#[test]
fn create_records_managed_fields_and_a_client_can_reset_them() {
    let mut scenario = Scenario::new("", "v1", "ConfigMap");
    scenario.update("kubectl-create", "", |object| object["data"] = json!({"a": "1"}));
    assert_eq!(scenario.owners(), [r#"kubectl-create Update {"f:data":{".":{},"f:a":{}}}"#]);
    scenario.update("reset", "", |object| object["metadata"]["managedFields"] = json!([{}]));
    assert_eq!(scenario.owners(), Vec::<String>::new());
    scenario.update("untracked", "", |object| object["data"] = json!({"a": "2"}));
    assert_eq!(scenario.owners(), Vec::<String>::new());
    scenario.apply("one", json!({"data": {"b": "1"}}), false).expect("applies");
    assert_eq!(scenario.owners().len(), 2, "{:?}", scenario.owners());
    assert!(scenario.owners()[1].starts_with("before-first-apply Update"), "{:?}", scenario.owners());
}

#[test]
fn kubectl_migrates_from_client_side_to_server_side_apply() {
    let mut scenario = Scenario::new("", "v1", "ConfigMap");
    let last = scenario.object(json!({"data": {"a": "1"}})).to_string();
    scenario.update("kubectl-client-side-apply", "", |object| {
        object["data"] = json!({"a": "1"});
        object["metadata"]["annotations"] = json!({LAST_APPLIED: last});
    });
    scenario.apply("kubectl", json!({"data": {"a": "2"}}), false).expect("its own field");
    assert_eq!(scenario.get("/data/a"), "2");
    let annotation = scenario.get("/metadata/annotations")[LAST_APPLIED].as_str().expect("kept").to_owned();
    let as_go_writes = r#"{"apiVersion":"v1","data":{"a":"2"},"kind":"ConfigMap","metadata":{"#;
    assert!(annotation.starts_with(as_go_writes) && annotation.ends_with("}\n"), "{annotation}");
}

#[test]
fn server_set_fields_survive_migration_from_client_side_apply() {
    let mut scenario = Scenario::new("batch", "v1", "Job");
    let config = json!({"spec": {"template": {"spec": {"containers": [{"name": "a", "image": "x"}]}}}});
    let last = scenario.object(config.clone()).to_string();
    scenario.update("reset", "", |object| {
        object["spec"] = config["spec"].clone();
        object["spec"]["selector"] = json!({"matchLabels": {"uid": "u"}});
        object["spec"]["template"]["metadata"] = json!({"labels": {"uid": "u"}});
        object["metadata"]["annotations"] = json!({LAST_APPLIED: last});
    });
    scenario.update("reset", "", |object| object["metadata"]["managedFields"] = json!([{}]));
    scenario.apply("kubectl", config.clone(), false).expect("its own");
    let owners = scenario.owners();
    assert!(owners[1].starts_with(CLIENT_SIDE_APPLY), "{owners:?}");
    assert!(!owners[1].contains("f:selector"), "{owners:?}");
    // As kubectl moves: the entry becomes one of the server's apply, and it applies again.
    scenario.update("kubectl", "", |object| {
        let list = &mut object["metadata"]["managedFields"];
        let mut moved = list[1].take();
        moved["manager"] = "kubectl".into();
        moved["operation"] = "Apply".into();
        *list = json!([moved]);
    });
    scenario.apply("kubectl", config, false).expect("its own");
    assert_eq!(scenario.get("/spec/selector/matchLabels/uid"), "u");
    assert_eq!(scenario.get("/spec/template/metadata/labels/uid"), "u");
}

#[test]
fn oldest_update_entries_in_managed_fields_are_merged_into_one_when_there_are_too_many() {
    let mut scenario = Scenario::new("", "v1", "ConfigMap");
    for index in 0..14 {
        scenario.update(&format!("m{index:02}"), "", |object| object["data"][format!("k{index}")] = "v".into());
    }
    let owners = scenario.owners();
    assert_eq!(owners.len(), MAX_UPDATE_MANAGERS, "{owners:?}");
    assert!(owners[0].starts_with("ancient-changes Update"), "{owners:?}");
    assert!(owners[0].contains("f:k0") && owners[0].contains("f:k4"), "{owners:?}");
}

#[test]
fn apply_error_messages_match_upstream() {
    let mut scenario = Scenario::new("apps", "v1", "Deployment");
    for (config, expect) in [
        (json!({"spec": {"foo": 1}}), ".spec.foo: field not declared in schema"),
        (json!({"spec": {"replicas": "1"}}), ".spec.replicas: expected numeric (int or float), got string"),
        (json!({"spec": {"template": []}}), ".spec.template: expected map, got []"),
        (
            json!({"spec": {"template": {"spec": {"containers": [{"name": "a"}, {"name": "a"}]}}}}),
            ".spec.template.spec.containers: duplicate entries for key [name=\"a\"]",
        ),
    ] {
        let error = scenario.apply("one", config, false).expect_err("refused").to_string();
        assert_eq!(error, format!("failed to create typed patch object (/a; apps/v1, Kind=Deployment): {expect}"));
    }
    let error = scenario.apply("one", json!({"apiVersion": "apps/v2"}), false).expect_err("refused").to_string();
    assert_eq!(
        error,
        "Incorrect version specified in apply patch. Specified patch version: apps/v2, expected: apps/v1"
    );
    let error =
        scenario.apply("one", json!({"metadata": {"managedFields": []}}), false).expect_err("refused").to_string();
    assert_eq!(error, "metadata.managedFields must be nil");
}

#[test]
fn keys_of_a_value_without_a_schema_are_owned_when_it_becomes_a_map_and_released_when_it_ceases_to_be_one() {
    let values = |image: Value| json!({"data": {"image": image}});
    let mut scenario = Scenario::new("apps", "v1", "ControllerRevision");
    scenario.apply("installer", values(json!("web:1")), false).expect("created");
    scenario.update("person", "", |object| object["data"]["image"] = json!({"tag": "2"}));
    scenario.apply("tool", values(json!({"tag": "3"})), false).expect_err("the person owns the key");
    scenario.apply("tool", values(Value::Null), false).expect("null changes no key");
    assert_eq!(scenario.live.as_ref().expect("stored")["data"]["image"]["tag"], "2");
    scenario.update("other", "", |object| object["data"]["image"] = json!("web:4"));
    let managed = scenario.live.expect("stored")["metadata"]["managedFields"].to_string();
    assert!(!managed.contains("f:tag"), "{managed}");
}
