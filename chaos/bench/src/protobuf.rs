//! Repeats the read benchmarks in protobuf, which Go clients request.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::api::{MAPS, Setting};
use super::connection::Connection;
use super::measure::Row;

const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// Returns a copy of the benchmark setup `json` whose connections ask for protobuf responses only.
pub fn setting(json: &Setting) -> Setting {
    let connections = json.connections.iter();
    Setting {
        args: json.args.clone(),
        config: json.config.clone(),
        connections: connections.map(|c| c.accepting(MEDIA_TYPE)).collect(),
    }
}

/// Measures get and list requests in protobuf, using the objects that the `create` benchmark has left. `json` is the benchmark's setting
/// for JSON requests, from which the one for protobuf is derived.
pub async fn run(json: &Setting) -> Result<Vec<Row>> {
    let setting = setting(json);
    let start = Instant::now();
    let first = setting.connections[0].get(MAPS).await?;
    ensure!(first.starts_with(b"k8s\0"), "the server has no protobuf");
    println!(
        "protobuf: {:.1} MB each list, {} ms for the first",
        first.len() as f64 / 1e6,
        start.elapsed().as_millis()
    );
    let get = |c: Connection, n: usize| async move { c.get(&format!("{MAPS}/m{n}")).await.map(drop) };
    let list = |c: Connection, _| async move { c.accepting_gzip().length(MAPS).await.map(drop) };
    let operations = setting.args.operations;
    Ok(vec![
        setting.measure("get as protobuf", operations, (0.0, 0.0), get).await?,
        setting.measure("list as protobuf", 100, (0.0, 0.0), list).await?,
    ])
}
