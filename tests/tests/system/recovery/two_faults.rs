//! Tests a cluster into which the testbed injects two faults at the same time.

use std::time::Duration;

use anyhow::Result;
use tests::{Fault, Plan, Testbed, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);
const CONFIG_MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: kept}";

#[test]
fn write_succeeds_despite_a_partition_and_a_slow_disk_and_later_reaches_the_isolated_master() -> Result<()> {
    let mut testbed = Testbed::start(&Plan::new(3, 0))?;
    let partitioned = testbed.machines[0].kubectl()?;
    let majority = testbed.machines[1].kubectl()?;

    testbed.inject(0, Fault::Partition)?;
    testbed.inject(2, Fault::SlowDisk(Duration::from_millis(50)))?;
    eventually("the majority takes a write", TIMEOUT, || {
        majority.run_with("apply --server-side --validate=false --request-timeout=20s -f -", CONFIG_MAP)
    })?;
    let get = "get --raw /api/v1/namespaces/default/configmaps/kept";
    partitioned.fail(&format!("{get} --request-timeout=2s"), "")?;

    testbed.heal()?;
    eventually("the partitioned master catches up", TIMEOUT, || partitioned.run(get).map(drop))
}
