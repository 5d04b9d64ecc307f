//! `bench api`: measures the verbs of any Kubernetes API server, always with the same client.
//!
//! The table shows reference results for upstream (kube-apiserver 1.36 with etcd 3.6 on a two-core machine shared with the client). They
//! are only a rough guide. For a valid comparison, run the benchmark against both servers on one machine.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use clap::Args;
use hyper::Method;
use serde_json::{Value, json};

use super::connection::Connection;
use super::cpu::resident;
use super::kubeconfig::Kubeconfig;
use super::measure::{Row, print, run_all, timed};
use super::store::Start;
use super::{custom, definitions, policy, protobuf, schedule, side_by_side, watch, webhook};

#[derive(Args, Clone)]
pub struct ApiArgs {
    /// Kubeconfig of the server under test.
    #[arg(long, value_name = "FILE", required_unless_present = "start")]
    pub kubeconfig: Option<PathBuf>,
    /// A server to start for each round: a Xebec binary, or `scripts/upstream-server.sh`. May be repeated, to compare further servers with
    /// the first.
    #[arg(long, value_name = "NAME=PROGRAM", conflicts_with_all = ["kubeconfig", "pid"])]
    pub start: Vec<Start>,
    /// The number of masters to start. The benchmark's clients are spread over them.
    #[arg(long, default_value_t = 1, conflicts_with = "kubeconfig", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub masters: u8,
    /// The number of times that each server of --start is started and measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    pub rounds: u16,
    /// The folder for the data and logs of the started servers. Use a real disk on which fsync is not disabled.
    #[arg(long, value_name = "DIR", default_value = "bench-api")]
    pub data_dir: PathBuf,
    /// Process ids of the server (API server, store, scheduler and controllers), for its CPU time and disk writes. May be repeated.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub pid: Vec<u32>,
    /// Run only these parts of the benchmark.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = PARTS)]
    pub only: Vec<String>,
    /// The number of requests with which each API verb is measured.
    #[arg(long, default_value_t = 10_000)]
    pub operations: usize,
    #[arg(long, default_value_t = 50)]
    pub workers: usize,
    #[arg(long, default_value_t = 10)]
    pub connections: usize,
    /// The number of watchers in the watch fan-out benchmark.
    #[arg(long, default_value_t = 1000)]
    pub watchers: usize,
    /// The number of nodes in the scheduling benchmark. --pods sets its number of pods.
    #[arg(long, default_value_t = 100)]
    pub nodes: usize,
    #[arg(long, default_value_t = 2000)]
    pub pods: usize,
    /// What the pods of the scheduling benchmark ask of the scheduler.
    #[arg(long, value_enum, default_value = "plain")]
    pub workload: schedule::Workload,
    /// The number of CRDs that the CRD benchmark creates, one after the other.
    #[arg(long, default_value_t = 500)]
    pub definitions: usize,
    /// A folder of CRD files. The CRD benchmark then creates renamed copies of these CRDs instead of generated ones.
    #[arg(long, value_name = "FOLDER")]
    pub definitions_from: Option<PathBuf>,
    /// Do not delete the benchmark's CRDs at the end, so that a start of the server with them can be measured.
    #[arg(long)]
    pub keep_definitions: bool,
}

const PARTS: [&str; 14] = [
    "create",
    "get",
    "update",
    "patch",
    "list",
    "protobuf",
    "delete",
    "bare-list",
    "watch",
    "webhook",
    "policy",
    "schedule",
    "custom",
    "definitions",
];
/// The number of benchmark parts at the start of `PARTS` that measure the basic API verbs. They always run together, because each uses the
/// objects that the earlier ones left.
const VERBS: usize = 7;

/// The flags, the kubeconfig and the open connections of an API benchmark.
pub struct Setting {
    pub args: ApiArgs,
    pub config: Kubeconfig,
    pub connections: Vec<Connection>,
}

pub const NAMESPACE: &str = "bench";
pub const MAPS: &str = "/api/v1/namespaces/bench/configmaps";
const MERGE_PATCH: &str = "application/merge-patch+json";

/// A kind of API object that a benchmark writes: the path of its collection, and a function that builds an object.
#[derive(Clone, Copy)]
pub struct Kind {
    pub path: &'static str,
    /// A function that builds the object with the given name.
    pub object: fn(&str) -> Value,
}

pub const CONFIG_MAPS: Kind = Kind { path: MAPS, object: |name| config_map(name, 0) };

pub async fn run(args: ApiArgs) -> Result<()> {
    match &args.kubeconfig {
        Some(file) => measure(&[Kubeconfig::read(file)?], args).await.map(drop),
        None => side_by_side::run(args).await,
    }
}

/// Runs and prints the requested parts of the API benchmark, and returns the rows of the main table.
pub async fn measure(masters: &[Kubeconfig], args: ApiArgs) -> Result<Vec<Row>> {
    let mut connections = Vec::new();
    for master in masters.iter().cycle().take(args.connections.max(1)) {
        connections.push(Connection::open(master).await?);
    }
    let setting = Setting { args, config: masters[0].clone(), connections };
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
    if setting.connections[0].get("/api/v1/namespaces/bench").await.is_err() {
        setting.connections[0].post("/api/v1/namespaces", namespace.to_string().into()).await?;
    }
    let idle = resident(&setting.args.pid)?;
    let mut rows = Vec::new();
    if PARTS[..VERBS].iter().any(|part| setting.wants(part)) {
        rows = verbs(&setting).await?;
    }
    if setting.wants("bare-list") {
        rows.push(bare_list(&setting).await?);
    }
    if setting.wants("watch") {
        rows.push(watch::run(&setting, "watch", CONFIG_MAPS).await?);
    }
    if setting.wants("protobuf") {
        let setting = protobuf::setting(&setting);
        rows.push(watch::run(&setting, "watch as protobuf", CONFIG_MAPS).await?);
    }
    if setting.wants("webhook") {
        rows.extend(webhook::run(&setting).await?);
    }
    if setting.wants("policy") {
        rows.extend(policy::run(&setting).await?);
    }
    if setting.wants("schedule") {
        rows.push(schedule::run(&setting).await?);
    }
    if !rows.is_empty() {
        report(&setting.args, idle, &rows)?;
    }
    if setting.wants("custom") {
        custom::run(&setting).await?;
    }
    if setting.wants("definitions") {
        definitions::run(&setting).await?;
    }
    Ok(rows)
}

fn report(args: &ApiArgs, idle: u64, rows: &[Row]) -> Result<()> {
    let memory = |bytes: u64| bytes / 1_000_000;
    print(
        &format!(
            "{} workers on {} HTTP/2 connections, ConfigMaps of 0.5 KB; server resident {} MB before, {} MB after",
            args.workers,
            args.connections,
            memory(idle),
            memory(resident(&args.pid)?),
        ),
        "upstream",
        rows,
    );
    Ok(())
}

impl Setting {
    pub fn wants(&self, name: &str) -> bool {
        self.args.only.is_empty() || self.args.only.iter().any(|only| only == name)
    }

    /// Measures one row of the table: the workers together call `operation` once for each number in `0..operations`.
    pub async fn measure<F, Fut>(
        &self,
        name: &'static str,
        operations: usize,
        reference: (f64, f64),
        operation: F,
    ) -> Result<Row>
    where
        F: Fn(Connection, usize) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<()>> + Send,
    {
        let work = run_all(&self.connections, self.args.workers, operations, operation);
        let (latency, elapsed, used) = timed(&self.args.pid, work).await?;
        Ok(Row { name, operations, elapsed, used, latency: Some(latency), reference })
    }
}

fn config_map(name: &str, marker: usize) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name, "labels": {"app": "bench"}},
        "data": {"marker": marker.to_string(), "text": "x".repeat(400)},
    })
}

async fn verbs(setting: &Setting) -> Result<Vec<Row>> {
    let operations = setting.args.operations;
    let mut rows = Vec::new();
    let path = |number: usize| format!("{MAPS}/m{number}");
    let create = move |c: Connection, n: usize| async move {
        c.post(MAPS, config_map(&format!("m{n}"), 0).to_string().into()).await.map(drop)
    };
    rows.push(setting.measure("create", operations, (1700.0, 1.1), create).await?);
    let get = move |c: Connection, n: usize| async move { c.get(&path(n)).await.map(drop) };
    rows.push(setting.measure("get", operations, (3900.0, 0.46), get).await?);
    let update = move |c: Connection, n: usize| async move {
        let body: Bytes = config_map(&format!("m{n}"), 1).to_string().into();
        c.call(Method::PUT, &path(n), "application/json", body).await.map(drop)
    };
    rows.push(setting.measure("update", operations, (1630.0, 1.4), update).await?);
    let patch = move |c: Connection, n: usize| async move {
        let body = Bytes::from_static(br#"{"data":{"marker":"2"}}"#);
        c.call(Method::PATCH, &path(n), MERGE_PATCH, body).await.map(drop)
    };
    rows.push(setting.measure("patch", operations, (1480.0, 1.2), patch).await?);
    if setting.wants("list") {
        rows.push(list(setting, "list", (13.0, 95.0)).await?);
    }
    let mut others = Vec::new();
    if setting.wants("protobuf") {
        others = protobuf::run(setting).await?;
    }
    let delete = move |c: Connection, n: usize| async move {
        c.call(Method::DELETE, &path(n), "", Bytes::new()).await.map(drop)
    };
    rows.push(setting.measure("delete", operations, (0.0, 0.8), delete).await?);
    rows.retain(|row| setting.wants(row.name));
    rows.extend(others);
    Ok(rows)
}

/// Measures list requests for the existing ConfigMaps. On upstream Kubernetes, a list of 10,000 of them is 10 MB, including managed fields.
async fn list(setting: &Setting, name: &'static str, reference: (f64, f64)) -> Result<Row> {
    let size = setting.connections[0].length(MAPS).await?;
    println!("{name}: {:.1} MB each", size as f64 / 1e6);
    let operation = |c: Connection, _| async move { c.accepting_gzip().length(MAPS).await.map(drop) };
    setting.measure(name, 100, reference, operation).await
}

/// Measures list requests for objects without managed fields, so that every server sends the same bytes, whether or not it keeps such
/// fields.
async fn bare_list(setting: &Setting) -> Result<Row> {
    let count = setting.args.operations;
    let make = |c: Connection, n: usize| async move {
        let name = format!("b{n}");
        c.post(MAPS, config_map(&name, 0).to_string().into()).await?;
        let forget = Bytes::from_static(br#"{"metadata":{"managedFields":[{}]}}"#);
        let path = format!("{MAPS}/{name}");
        c.call(Method::PATCH, &path, MERGE_PATCH, forget).await.map(drop)
    };
    run_all(&setting.connections, setting.args.workers, count, make).await?;
    let row = list(setting, "bare-list", (0.0, 0.0)).await?;
    delete_all(setting, MAPS, count).await?;
    Ok(row)
}

/// Deletes the `count` objects that the benchmark has created at `path`, so that the next run starts clean.
pub async fn delete_all(setting: &Setting, path: &'static str, count: usize) -> Result<()> {
    let path: Arc<str> = path.into();
    let operation = move |c: Connection, n: usize| {
        let path = format!("{path}/b{n}?gracePeriodSeconds=0");
        async move { c.call(Method::DELETE, &path, "", Bytes::new()).await.map(drop) }
    };
    run_all(&setting.connections, setting.args.workers, count, operation).await.map(drop)
}
