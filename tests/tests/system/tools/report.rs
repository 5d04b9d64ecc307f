//! Tests that `xebec report` leaks no secrets. The tests put a marker text in every place that can hold a secret, and cause failures whose
//! messages quote those secrets.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Cluster, contains, eventually};

use super::Workstation;

const WAIT_TIMEOUT: Duration = Duration::from_secs(240);
/// The prefix of every secret value in this test, by which a leaked secret is recognized. None of the report's redaction patterns for
/// credentials matches it.
const MARKER: &str = "bison";
const DROP_IN: &str = "
# bison-comment
node-name: from-the-drop-in
token: bison-join
etcd-s3-access-key: bison-access
etcd-s3-secret-key: bison with bison spaces
etcd-s3-session-token: bison-session
etcd-s3-proxy: http://user:bison-proxy@127.0.0.1:1
";
/// A sample log whose lines contain secrets, as Xebec 0.3 logged them, including an S3 server's error message. The test checks that the
/// report does not reveal them.
const OLD_LOG: &str = r#"
hook failed error=command 'mysql -uroot -pbison-old' exited with 1: bison-old
spec.template: Invalid value: {"env":[{"name":"A","value":"bison-old"}]}: field is immutable
upload failed: <AWSAccessKeyId>bison-access</AWSAccessKeyId> <AWSAccessKeyId>bison-environment</AWSAccessKeyId>
"#;
/// The texts that the output of `xebec report` must still contain after secrets have been redacted, such as the causes of failures.
const FINDINGS: [&str; 12] = [
    "executable file not found",
    "postStart hook failed",
    "Readiness probe failed",
    "spec.template.spec: Invalid value: field is immutable",
    "denied request: [redacted]",
    "Pod default/mistyped",
    "given [redacted]",
    "from-the-drop-in",
    "default via",
    "== nftables\ntable",
    "== NetworkPolicy (1 of 1)",
    "== Service",
];

fn has_no_marker(report: &str) -> Result<()> {
    let leaks = Vec::from_iter(report.lines().filter(|line| line.contains(MARKER)));
    ensure!(leaks.is_empty(), "{} lines have a secret:\n{}", leaks.len(), leaks.join("\n"));
    Ok(())
}

#[test]
fn xebec_report_redacts_every_secret_that_a_failure_message_quotes() -> Result<()> {
    let mut cluster = Cluster::with_node()?;
    let (kubectl, station) = (cluster.kubectl()?, Workstation::with_master(cluster.data_dir())?);
    station.write("etc/xebec/server.yaml.d/s3.yaml", DROP_IN)?;
    station.write("etc/xebec/server.env", "AWS_ACCESS_KEY_ID=\"bison-environment\"\n")?;
    station.write("old.log", OLD_LOG)?;
    eventually("the objects", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", include_str!("markers.yaml")))?;
    fs::write(cluster.data_dir().join("server/manifests/rejected.yaml"), include_str!("rejected.yaml"))?;
    eventually("the failures quote their secrets", WAIT_TIMEOUT, || {
        let events = kubectl.run("get events -A")?;
        ["bison-secret", "bison-probe", "bison-template", "FailedPostStartHook", "ApplyFailed"]
            .iter()
            .try_for_each(|part| contains(&events, part))
    })?;

    let arguments = format!("report - --pod-logs --log-file old.log --log-file {}", cluster.log().display());
    eventually("all findings", WAIT_TIMEOUT, || {
        let report = station.run(&arguments)?.ok()?;
        // A leak is not waited out.
        let outcome = has_no_marker(&report);
        FINDINGS.iter().filter(|_| outcome.is_ok()).try_for_each(|part| contains(&report, part))?;
        Ok(outcome)
    })??;

    // Without the API the values are not known, and the logs must be clean all the same.
    cluster.stop()?;
    has_no_marker(&station.says(&arguments, "executable file not found")?)?;
    station.write("etc/xebec/server.yaml.d/broken.yaml", "a: bison-broken\n  b: bison-broken\n")?;
    has_no_marker(&station.says("report -", "this is not YAML")?)
}
