//! A real Prometheus, configured from ServiceMonitors and PrometheusRules as its operator would.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Curl, Process, cache, free_port, from_conda};

/// Returns the path of conda-forge's Prometheus, because Debian's cannot discover targets in Kubernetes. Without it the test counts as
/// skipped.
pub fn installed() -> Option<PathBuf> {
    let found = from_conda().map(|folder| folder.join("bin/prometheus"));
    if found.is_none() {
        tests::skip::because("Prometheus is not installed");
    }
    found
}

pub fn promtool() -> Result<Command> {
    let path = cache().map(|cache| cache.join("prometheus/promtool"));
    let path = path.filter(|path| path.is_file());
    Ok(Command::new(path.context("no promtool: run scripts/setup-tests.sh")?))
}

/// The documents of YAML files.
pub fn documents(files: &[PathBuf]) -> Result<Vec<Value>> {
    let mut all = Vec::new();
    for file in files {
        for document in std::fs::read_to_string(file)?.split("\n---\n") {
            all.push(serde_saphyr::from_str(document).with_context(|| file.display().to_string())?);
        }
    }
    Ok(all)
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The credentials with which Prometheus accesses the cluster.
pub struct Access {
    pub kubeconfig: PathBuf,
    pub ca: PathBuf,
    pub token: String,
}

pub struct Prometheus {
    process: Process,
    port: u16,
    _directory: tempfile::TempDir,
}

impl Prometheus {
    pub fn start(program: &Path, objects: &[Value], access: &Access) -> Result<Self> {
        let (directory, port) = (tempfile::tempdir()?, free_port()?);
        let (mut jobs, mut groups) = (Vec::new(), Vec::new());
        for spec in objects.iter().map(|object| &object["spec"]) {
            for endpoint in items(&spec["endpoints"]) {
                jobs.push(job(jobs.len(), spec, endpoint, access)?);
            }
            groups.extend(items(&spec["groups"]).map(|group| json!({"name": group["name"], "rules": group["rules"]})));
        }
        let global = json!({"scrape_interval": "5s", "evaluation_interval": "5s"});
        let config = json!({"global": global, "rule_files": ["rules.yml"], "scrape_configs": jobs});
        let folder = directory.path();
        std::fs::write(folder.join("rules.yml"), json!({"groups": groups}).to_string())?;
        std::fs::write(folder.join("prometheus.yml"), config.to_string())?;
        let mut command = Command::new(program);
        command.arg(format!("--config.file={}/prometheus.yml", folder.display()));
        command.arg(format!("--storage.tsdb.path={}/data", folder.display()));
        command.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        let process = Process::start(&mut command, &folder.join("log"))?;
        Ok(Self { process, port, _directory: directory })
    }

    pub fn query(&self, query: &str) -> Result<Vec<Value>> {
        let curl = Curl::new(format!("http://127.0.0.1:{}/api/v1/query", self.port));
        let response =
            curl.args(["--data-urlencode", &format!("query={query}")]).body().with_context(|| self.process.tail())?;
        let response: Value = serde_json::from_str(&response)?;
        ensure!(response["status"] == "success", "{query}: {response}");
        Ok(items(&response["data"]["result"]).cloned().collect())
    }

    /// Waits until each of the PromQL `queries` returns at least one series.
    pub fn finds<'a>(&self, queries: impl IntoIterator<Item = &'a str>) -> Result<()> {
        for query in queries {
            super::until(query, || {
                ensure!(!self.query(query)?.is_empty(), "no result; down: {:?}", self.query("up == 0")?);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Waits until exactly these alerts are pending or firing, apart from those that `ignored` matches.
    pub fn alerts_become(&self, expected: &[&str], ignored: &str) -> Result<()> {
        super::until("the alerts are as expected", || {
            let found = self.query(&format!("ALERTS{{alertname!~'{ignored}'}}"))?;
            let names: BTreeSet<_> = found.iter().map(|one| text(&one["metric"]["alertname"])).collect();
            ensure!(names == expected.iter().copied().collect(), "expected {expected:?}, found {}", json!(found));
            Ok(())
        })
    }
}

fn job(number: usize, monitor: &Value, endpoint: &Value, access: &Access) -> Result<Value> {
    let label = |name: &str| format!("__meta_kubernetes_service_label_{}", name.replace(['.', '/', '-'], "_"));
    let keep = |source: String, value: &Value| json!({"action": "keep", "source_labels": [source], "regex": value});
    let selector = monitor["selector"]["matchLabels"].as_object().context("no selector")?;
    let mut steps: Vec<_> = selector.iter().map(|(name, value)| keep(label(name), value)).collect();
    steps.push(keep("__meta_kubernetes_endpoint_port_name".to_owned(), &endpoint["port"]));
    steps.push(json!({"source_labels": [label(text(&monitor["jobLabel"]))], "target_label": "job"}));
    let own = |key: &str| {
        let steps = json!(items(&endpoint[key]).collect::<Vec<_>>()).to_string();
        let steps = steps.replace("sourceLabels", "source_labels").replace("targetLabel", "target_label");
        // kube-prometheus drops the bucket "30" and reads it too. That works with Prometheus 3, which calls it "30.0".
        let steps = steps.replace("|30|", "|");
        serde_json::from_str::<Vec<Value>>(&steps)
    };
    steps.extend(own("relabelings")?);
    Ok(json!({
        "job_name": number.to_string(),
        "kubernetes_sd_configs": [{"role": "endpoints", "kubeconfig_file": access.kubeconfig}],
        "scheme": endpoint["scheme"].as_str().unwrap_or("http"),
        "metrics_path": endpoint["path"].as_str().unwrap_or("/metrics"),
        "params": endpoint["params"],
        "honor_labels": endpoint["honorLabels"] == true,
        "authorization": {"credentials": access.token},
        "tls_config": {"ca_file": access.ca, "server_name": text(&endpoint["tlsConfig"]["serverName"])},
        "relabel_configs": steps,
        "metric_relabel_configs": own("metricRelabelings")?,
    }))
}
