//! Compares custom resources with ConfigMaps of the same size, to measure the overhead of a CRD over a built-in kind.

use anyhow::Result;
use serde_json::{Value, json};

use super::api::{CONFIG_MAPS, Kind, Setting, delete_all};
use super::connection::Connection;
use super::definitions::Crd;
use super::measure::{Row, print};
use super::watch;

const THINGS: Kind = Kind { path: "/apis/bench.example.com/v1/namespaces/bench/things", object: thing };
/// The number of benchmark rounds. Custom resources and ConfigMaps are measured alternately, because a machine's speed varies over time.
const ROUNDS: usize = 4;
const LISTS: usize = 25;
const NOTHING: (f64, f64) = (0.0, 0.0);

pub async fn run(setting: &Setting) -> Result<()> {
    let connection = &setting.connections[0];
    let crd = Crd::new(&crd())?;
    crd.remove(connection).await?;
    crd.create(connection).await?;
    crd.served(connection).await?;
    let operations = setting.args.operations.div_ceil(ROUNDS);
    let create = async |kind: Kind, turn: usize| {
        let create = move |c: Connection, n: usize| async move {
            let object = (kind.object)(&format!("b{}", turn * operations + n));
            c.post(kind.path, object.to_string().into()).await.map(drop)
        };
        setting.measure("create", operations, NOTHING, create).await
    };
    let get = async |kind: Kind, _: usize| {
        let get = move |c: Connection, n: usize| async move { c.get(&format!("{}/b{n}", kind.path)).await.map(drop) };
        setting.measure("get", operations, NOTHING, get).await
    };
    let list = async |kind: Kind, _: usize| {
        let list = move |c: Connection, _| async move { c.accepting_gzip().length(kind.path).await.map(drop) };
        setting.measure("list", LISTS, NOTHING, list).await
    };
    let mut rows = vec![beside(create).await?, beside(get).await?, beside(list).await?];
    for kind in [THINGS, CONFIG_MAPS] {
        delete_all(setting, kind.path, operations * ROUNDS).await?;
    }
    rows.push(beside(async |kind, _| watch::run(setting, "watch", kind).await).await?);
    crd.remove(connection).await?;
    print("Custom resources of 0.5 KB beside ConfigMaps; the goal is a rate of 0.70x", "ConfigMaps", &rows);
    Ok(())
}

/// Runs `measure` on custom resources and on ConfigMaps. Returns the result for custom resources, with the result for ConfigMaps as the
/// baseline. Custom resources go first in each round, so that any warm-up of the server counts against them.
async fn beside(measure: impl AsyncFn(Kind, usize) -> Result<Row>) -> Result<Row> {
    let mut custom = measure(THINGS, 0).await?;
    let mut built_in = measure(CONFIG_MAPS, 0).await?;
    for turn in 1..ROUNDS {
        custom.include(measure(THINGS, turn).await?)?;
        built_in.include(measure(CONFIG_MAPS, turn).await?)?;
    }
    custom.reference = (built_in.rate(), built_in.cpu_ms().unwrap_or_default());
    Ok(custom)
}

fn thing(name: &str) -> Value {
    json!({
        "apiVersion": "bench.example.com/v1",
        "kind": "Thing",
        "metadata": {"name": name, "labels": {"app": "bench"}},
        "spec": {
            "replicas": 3, "mode": "Fixed", "text": "x".repeat(300),
            "ports": [{"name": "web", "port": 80}, {"name": "metrics", "port": 9090}],
        },
    })
}

fn crd() -> Value {
    let port = json!({"type": "object", "required": ["name"], "properties": {
        "name": {"type": "string", "maxLength": 63},
        "port": {"type": "integer", "minimum": 1, "maximum": 65535},
    }});
    let spec = json!({"type": "object", "required": ["text"], "properties": {
        "replicas": {"type": "integer", "minimum": 0, "default": 1},
        "mode": {"type": "string", "enum": ["Fixed", "Free"]},
        "text": {"type": "string", "maxLength": 1000},
        "ports": {
            "type": "array", "items": port,
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        },
    }});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "things.bench.example.com"},
        "spec": {
            "group": "bench.example.com", "scope": "Namespaced",
            "names": {"plural": "things", "singular": "thing", "kind": "Thing", "listKind": "ThingList"},
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
            }],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn custom_resources_and_config_maps_have_the_same_size() {
        let [custom, built_in] = [THINGS, CONFIG_MAPS].map(|kind| (kind.object)("b1").to_string().len());
        assert!(custom.abs_diff(built_in) < 25, "{custom} and {built_in}");
    }
}
