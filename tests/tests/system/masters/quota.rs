//! Tests that the alarm of a store that has reached its quota is cleared automatically once objects are deleted.

use std::time::Duration;

use anyhow::{Context, Result};
use tests::{Cluster, contains, eventually, run};

#[test]
fn writes_resume_after_the_quota_alarm_once_objects_are_deleted() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--quota-backend-bytes=5000000"])?;
    let kubectl = cluster.kubectl()?;
    let mut random = std::process::Command::new("sh");
    let data = run(random.args(["-c", "head -c 600000 /dev/urandom | base64 -w0"]), "")?.ok()?;
    let object = serde_json::json!({"metadata": {"generateName": "large-"}, "data": {"a": data}}).to_string();
    let create = || kubectl.run_with("create --raw /api/v1/namespaces/default/configmaps -f -", &object);
    let rejection = (0..50).find_map(|_| create().err()).context("the quota is not reached")?;
    contains(&format!("{rejection:#}"), "out of space")?;
    eventually("the master is ready, and reports the alarm", Duration::from_secs(90), || {
        // A compaction may have ended the alarm.
        let _ = create();
        contains(&kubectl.run("get --raw /readyz?verbose")?, "[!]store-space warning")
    })?;
    kubectl.run("delete configmaps --all --wait=false")?;
    eventually("writes resume", Duration::from_secs(90), create).map(drop)
}
