//! Tests of the web page (in headless Chromium), the report and `xebec status`, on a cluster whose workloads fail in common ways. They need
//! root.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Cluster, binary, contains, eventually, example_images, kubectls, python, repository, run, token, xebec};

const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const CAUSES: [&str; 7] = [
    "no such file or directory",
    "exited with code 4",
    "no running pod matches its selector app=misspelled",
    "its Service back does not exist",
    "exited with code 3",
    "Insufficient memory",
    "\"missing\" not found",
];

/// Runs the Playwright script `script` from `ui/` against `cluster`, and prints the script's output.
pub fn in_browser(script: &str, cluster: &Cluster) -> Result<()> {
    let script = format!("tests/tests/system/ui/{script}");
    let mut python = python(&script, Some("playwright"))?;
    python.env("XEBEC", binary()?).env("KUBECTL", cluster.kubectl()?.program()).env("KUBECONFIG", cluster.kubeconfig());
    print!("{}", run(&mut python, "")?.ok()?);
    Ok(())
}

#[test]
fn web_page_shows_who_changed_what() -> Result<()> {
    in_browser("timeline.py", &Cluster::control_plane()?)?;
    let without = Cluster::control_plane_and(&["--history-retention=0"])?;
    in_browser("no_history.py", &without)
}

#[test]
fn web_page_is_live_only_while_it_knows_and_its_log_outlasts_failures() -> Result<()> {
    let mut python = python("tests/tests/system/ui/outages.py", Some("playwright"))?;
    let kubectl = kubectls().pop().context("no kubectl: run scripts/setup-tests.sh")?;
    python.env("XEBEC", binary()?).env("KUBECTL", kubectl).env("IMAGES", example_images()?);
    print!("{}", run(&mut python, "")?.ok()?);
    Ok(())
}

#[test]
fn web_page_status_and_report_miss_no_failing_workload_and_show_no_secret() -> Result<()> {
    in_browser("faults.py", &Cluster::with_node()?)
}

#[test]
fn web_page_shows_long_names_and_their_causes_at_every_width() -> Result<()> {
    in_browser("widths.py", &Cluster::control_plane()?)
}

#[test]
fn web_ui_and_the_report_and_status_commands_explain_why_workloads_do_not_run() -> Result<()> {
    let mut cluster = Cluster::with_node_and(&["--etcd-snapshot-schedule-cron=@every 10s"])?;
    let (kubectl, kubeconfig) = (cluster.kubectl()?, cluster.kubeconfig());
    let workloads = fs::read_to_string(repository().join("tests/tests/system/ui/workloads.yaml"))?;
    kubectl.run_with("apply -f -", &workloads)?;
    let explains = |arguments: &[&str], more: &[&str]| {
        eventually("the causes", WAIT_TIMEOUT, || {
            let printed = xebec(&kubeconfig, arguments)?;
            CAUSES.iter().chain(more).try_for_each(|part| contains(&printed, part))?;
            Ok(printed)
        })
    };
    let status = explains(&["status"], &[])?;
    ensure!(!status.contains("hunter2"), "a variable's value is in {status}");
    in_browser("page.py", &cluster)?;

    let server = |file: &str| fs::read_to_string(cluster.data_dir().join("server").join(file));
    let secrets = [token(&kubeconfig, &["create"])?, server("token")?, server("tls/ca.key")?].join("\n");
    let log = cluster.data_dir().join("careless.log");
    fs::write(&log, format!("{secrets}\nthe last line"))?;
    let (log, data_dir) =
        (format!("--log-file={}", log.display()), format!("--data-dir={}", cluster.data_dir().display()));
    let arguments = ["report", "-", "--pod-logs", &log, &data_dir];
    let report = explains(&arguments, &["leader", "== Certificate", "cannot log in", "the last line"])?;
    for secret in secrets.lines().filter(|line| line.len() > 16).chain(["hunter2"]) {
        ensure!(!report.contains(secret), "{secret} is in {report}");
    }
    cluster.stop()?;
    let report = xebec(&kubeconfig, &arguments)?;
    contains(&report, "API: does not respond")?;
    contains(&report, "the last line")
}
