//! Tests with megabytes of CRDs from real software: each is applied as users apply it, becomes Established, and accepts an object in each
//! of its versions. The CRDs are external test data, without which there is nothing to test.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use regex::Regex;
use serde_json::{Map, Value, json};
use tests::{Cluster, Kubectl, contains, eventually, short_or_long};

/// The sample strings that the test tries for a CRD field whose schema requires a pattern.
const TEXTS: [&str; 5] = ["a", "10m", "https://a.example", "oci://a.example", "@artifact/a"];

/// The fields that the CRDs' validation rules require in addition to those that their schemas require. Each entry holds the kind, the
/// field, and a valid value as JSON.
const BY_RULES: [(&str, &str, &str); 2] = [
    ("HelmRelease", "chartRef", r#"{"kind": "HelmChart", "name": "a"}"#),
    ("Publication", "target", r#"{"allTables": true}"#),
];

fn files() -> Result<Vec<PathBuf>> {
    let Some(folder) = tests::skip::outside_data("software/crds") else {
        return Ok(Vec::new());
    };
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        files.push(entry?.path());
    }
    ensure!(!files.is_empty(), "software/crds in the test data is empty");
    files.sort();
    Ok(files)
}

#[test]
fn crds_from_real_third_party_projects_become_established_and_are_served() -> Result<()> {
    let files = files()?;
    if files.is_empty() {
        return Ok(());
    }
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    for file in files.iter().step_by(short_or_long(3, 1)) {
        let file = file.display();
        // What was applied goes into an annotation, which may have 256 KiB.
        let applied = kubectl.try_run(&format!("apply -f {file}"), "")?;
        let refused = applied.stderr.lines().filter(|line| !line.is_empty());
        for line in refused {
            contains(line, "Too long: may not be more than 262144 bytes")?;
        }
        kubectl.run(&format!("apply --server-side --force-conflicts -f {file}"))?;
    }
    take_objects(&kubectl, &established(&kubectl)?)
}

/// Waits until all CRDs are Established, and returns them.
fn established(kubectl: &Kubectl) -> Result<Vec<Value>> {
    eventually("all are Established", Duration::from_secs(60), || {
        let mut list: Value = serde_json::from_str(&kubectl.run("get crd -o json")?)?;
        let definitions: Vec<Value> = serde_json::from_value(list["items"].take())?;
        for definition in &definitions {
            let conditions = definition["status"]["conditions"].as_array();
            let holds = |condition: &Value| condition["type"] == "Established" && condition["status"] == "True";
            ensure!(
                conditions.is_some_and(|all| all.iter().any(holds)),
                "{}: {}",
                definition["metadata"]["name"],
                definition["status"]
            );
        }
        Ok(definitions)
    })
}

fn take_objects(kubectl: &Kubectl, definitions: &[Value]) -> Result<()> {
    let mut objects = Vec::new();
    for definition in definitions {
        let spec = &definition["spec"];
        for version in spec["versions"].as_array().context("versions")? {
            if version["served"] == true {
                objects.push(object(spec, version)?);
            }
        }
    }
    let wanted = objects.len();
    ensure!(wanted >= definitions.len());
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    let made = kubectl.run_with("create -f -", &list.to_string())?;
    let made = made.lines().filter(|line| line.ends_with(" created"));
    ensure!(made.count() == wanted);
    Ok(())
}

/// Returns the smallest object that this version of a CRD accepts.
fn object(spec: &Value, version: &Value) -> Result<Value> {
    let (group, kind) = (&spec["group"], &spec["names"]["kind"]);
    let (group, kind) = (group.as_str().context("group")?, kind.as_str().context("kind")?);
    let name = version["name"].as_str().context("name")?;
    let schema = &version["schema"]["openAPIV3Schema"];
    let mut object = smallest(schema)?;
    object["apiVersion"] = format!("{group}/{name}").into();
    object["kind"] = kind.into();
    object["metadata"] = json!({"name": format!("a-{name}")});
    if !schema["properties"]["spec"].is_null() && object["spec"].is_null() {
        object["spec"] = smallest(&schema["properties"]["spec"])?;
    }
    for (_, field, value) in BY_RULES.iter().filter(|(of, ..)| *of == kind) {
        object["spec"][field] = serde_json::from_str(value)?;
    }
    Ok(object)
}

fn smallest(schema: &Value) -> Result<Value> {
    if let Some(first) = schema["enum"].get(0) {
        return Ok(first.clone());
    }
    let least = |limit: &str| schema[limit].as_u64();
    Ok(match schema["type"].as_str() {
        Some("object") => {
            let required = schema["required"].as_array().into_iter().flatten();
            let field = |name: &Value| {
                let name = name.as_str().context("a name")?;
                Ok((name.to_owned(), smallest(&schema["properties"][name])?))
            };
            Value::Object(required.map(field).collect::<Result<Map<_, _>>>()?)
        }
        Some("array") => {
            let item = smallest(&schema["items"])?;
            vec![item; usize::try_from(least("minItems").unwrap_or(0))?].into()
        }
        Some("string") if schema["format"] == "byte" => "YQ==".into(),
        Some("string") => text(schema["pattern"].as_str())?.into(),
        Some("boolean") => true.into(),
        // A number, or a number or text.
        _ => least("minimum").unwrap_or(1).max(1).into(),
    })
}

fn text(pattern: Option<&str>) -> Result<&'static str> {
    let pattern = pattern.unwrap_or_default();
    let pattern = Regex::new(pattern)?;
    let mut texts = TEXTS.iter().copied();
    let found = texts.find(|text| pattern.is_match(text));
    found.with_context(|| format!("no text for {pattern}"))
}
