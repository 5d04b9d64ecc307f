//! Tests that Prometheus can scrape a cluster with the shipped manifests, and that the shipped alerts and dashboard work. Needs root.

pub mod cluster;
pub mod prometheus;

use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, contains, eventually, repository, run};

use cluster::Monitored;
use prometheus::{Prometheus, documents, installed, items, promtool, text};

/// The alerts that may legitimately fire on a busy machine.
pub const OF_LOAD: &str = "XebecStoreSlowDisk|XebecStoreWritesFailing|XebecFrequentLeaderChanges";

pub fn shipped(file: &str) -> PathBuf {
    repository().join("packaging/monitoring").join(file)
}

fn data(file: &str) -> PathBuf {
    repository().join("tests/tests/system/monitoring").join(file)
}

/// Returns the lines of a test data file, without empty lines and comments.
pub fn lines(file: &str) -> Result<Vec<String>> {
    let all = std::fs::read_to_string(data(file))?;
    let lines = all.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(lines.map(str::to_owned).collect())
}

fn until<T>(what: &str, attempt: impl FnMut() -> Result<T>) -> Result<T> {
    eventually(what, Duration::from_secs(120), attempt)
}

#[test]
#[ignore = "slow"]
fn prometheus_sees_every_component_and_the_loss_of_masters() -> Result<()> {
    let Some(program) = installed() else {
        return Ok(());
    };
    let mut cluster = Monitored::start()?;
    let files = [shipped("service-monitors.yaml"), shipped("rules.yaml"), data("service-monitors.yaml")];
    let prometheus = Prometheus::start(&program, &documents(&files)?, &cluster.access)?;
    ports_need_permissions(&cluster)?;
    prometheus.finds(lines("queries.txt")?.iter().map(String::as_str))?;
    let dashboard = std::fs::read_to_string(shipped("dashboard.json"))?;
    let dashboard = dashboard.replace("$cluster", ".*").replace("$__rate_interval", "5m");
    let dashboard: Value = serde_json::from_str(&dashboard)?;
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    prometheus.finds(targets.map(|target| text(&target["expr"])))?;
    promtool_accepts_every_page(&cluster)?;
    prometheus.alerts_become(&[], OF_LOAD)?;

    cluster.masters[0].kill()?;
    prometheus.finds([
        "count(ALERTS{alertname='XebecMasterDown'}) == 1",
        "count(up{job='kube-scheduler'} == 0) == 1",
        "sum(leader_election_master_status{job='kube-scheduler'}) == 1",
    ])?;
    cluster.masters[1].kill()?;
    prometheus.finds(["ALERTS{alertname='XebecNoLeader'}", "ALERTS{alertname='XebecHealthCheckFailing',name='etcd'}"])
}

fn ports_need_permissions(cluster: &Monitored) -> Result<()> {
    let token = cluster.access.token.as_str();
    for (path, token, expected) in [
        ("10259/metrics", "", 403),
        ("10257/metrics", "", 403),
        ("10257/metrics", "wrong", 401),
        ("10259/healthz", "", 200),
        ("10259/api", token, 404),
        ("10257/metrics/resources", token, 404),
        ("6443/metrics?component=store", "", 403),
        ("6443/metrics?component=madeup", token, 400),
        ("6443/apis/madeup/v1/madeup", token, 403),
        ("6443/api/v1/namespaces/a/secrets/b/madeup", token, 403),
    ] {
        until(path, || {
            let (code, body) = cluster.get(&cluster.masters[1], path, token)?;
            ensure!(code == expected, "{code}: {body}");
            Ok(())
        })?;
    }
    Ok(())
}

fn promtool_accepts_every_page(cluster: &Monitored) -> Result<()> {
    let of_master = "6443/metrics 6443/metrics/slis 6443/metrics?component=store 10257/metrics 10259/metrics 10259/metrics/resources";
    let of_node = "10250/metrics 10250/metrics/slis 10250/metrics/resource 10250/metrics/cadvisor 10250/metrics?component=kube-proxy";
    let (inherited, mut findings) = (lines("inherited-names.txt")?, Vec::new());
    for (machine, paths) in [(&cluster.masters[0], of_master), (&cluster.node, of_node)] {
        for path in paths.split(' ') {
            let page = until(path, || {
                let (code, page) = cluster.get(machine, path, &cluster.access.token)?;
                ensure!(code == 200, "{code}: {page}");
                Ok(page)
            })?;
            let said = run(promtool()?.args(["check", "metrics"]), &page)?.stderr;
            let is_inherited = |line: &str| {
                !line.contains("help") && inherited.iter().any(|name| line.split(' ').next() == Some(name))
            };
            findings.extend(said.lines().filter(|line| !is_inherited(line)).map(|line| format!("{path}: {line}")));
        }
    }
    ensure!(findings.is_empty(), "{}", findings.join("\n"));
    Ok(())
}

#[test]
fn each_shipped_prometheus_alert_fires_only_when_it_should_and_is_documented() -> Result<()> {
    let read = documents(&[shipped("rules.yaml"), data("alerts.yaml")])?;
    let manual = std::fs::read_to_string(repository().join("docs/monitoring.md"))?;
    let (rules, mut tests) = (&read[0]["spec"], Vec::new());
    for rule in items(&rules["groups"]).flat_map(|group| items(&group["rules"])) {
        let name = text(&rule["alert"]);
        contains(&manual, name)?;
        let case = read[1].get(name).with_context(|| format!("alerts.yaml lacks {name}"))?;
        for (column, samples) in [(1, json!([{"labels": "{}", "value": 1}])), (2, json!([]))] {
            let series: Vec<_> = items(case).map(|row| json!({"series": row[0], "values": row[column]})).collect();
            let firing = format!("count(ALERTS{{alertname='{name}',alertstate='firing'}})");
            let expected = json!({"expr": firing, "eval_time": "80m", "exp_samples": samples});
            tests.push(json!({"interval": "1m", "input_series": series, "promql_expr_test": [expected]}));
        }
    }
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("tests.yml");
    std::fs::write(directory.path().join("rules.yml"), rules.to_string())?;
    std::fs::write(
        &file,
        json!({"rule_files": ["rules.yml"], "evaluation_interval": "5m", "tests": tests}).to_string(),
    )?;
    run(promtool()?.args(["test", "rules"]).arg(file), "")?.ok().map(drop)
}

#[test]
fn master_starts_while_the_scheduler_port_is_in_use_and_binds_it_later() -> Result<()> {
    let port = tests::free_port()?;
    let taken = TcpListener::bind(("127.0.0.1", port))?;
    let mut cluster = Cluster::control_plane_and(&[&format!("--scheduler-port={port}")])?;
    until("the log names the flag", || contains(&std::fs::read_to_string(cluster.log())?, "--scheduler-port"))?;
    drop(taken);
    until("it listens", || Ok(TcpStream::connect(("127.0.0.1", port))?))?;
    cluster.stop()
}
