//! Tests that each kind of fault that the testbed can inject takes effect, and that the effect ends when the fault is removed.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::{Curl, Fault, Plan, Testbed, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);
const LATE: Duration = Duration::from_millis(500);
/// The index of the master into which faults are injected. Both masters of the test cluster vote, so every write needs this master.
const VICTIM: usize = 1;
/// A volume's directory below the data directory, as a node would make it.
const EMPTY_DIR: &str = "agent/kubelet/pods/uid/volumes/kubernetes.io~empty-dir/scratch";

/// Requests `/livez` of the master `VICTIM` with curl on the other master, and returns the response with its headers.
fn call(testbed: &Testbed) -> Result<String> {
    let url = format!("https://{}:6443/livez", testbed.machines[VICTIM].host.address);
    Curl::on(&testbed.machines[0].host, url).insecure().timeout_seconds(5).args(["--include"]).body()
}

/// Creates an object through the master that the test injects faults into, and returns the creation timestamp that this master gave the
/// object.
fn write(testbed: &mut Testbed) -> Result<jiff::Timestamp> {
    let object = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "c"}}"#;
    let create = "create --validate=false -f - -o jsonpath={.metadata.creationTimestamp}";
    let kubectl = testbed.machines[VICTIM].kubectl()?;
    Ok(kubectl.run_with(create, object)?.parse()?)
}

fn shows(testbed: &mut Testbed, fault: Fault) -> Result<bool> {
    let start = Instant::now();
    Ok(match fault {
        Fault::Partition | Fault::Loss { .. } | Fault::Pause | Fault::Kill => call(testbed).is_err(),
        Fault::Delay(_) => call(testbed).map(|_| start.elapsed() >= LATE)?,
        Fault::SlowDisk(_) => write(testbed).map(|_| start.elapsed() >= LATE)?,
        Fault::FullDisk => {
            let file = testbed.machines[VICTIM].data_dir().join("probe");
            // Larger than the space that the store frees when its disk is full.
            let written = std::fs::write(&file, vec![0; 256 << 20]);
            let _ = std::fs::remove_file(file);
            written.is_err()
        }
        Fault::HungMount => {
            let volume = testbed.machines[VICTIM].data_dir().join(EMPTY_DIR);
            !Command::new("timeout").args(["5", "ls"]).arg(volume).status()?.success()
        }
        Fault::MemoryCap { .. } => call(testbed).is_err() || write(testbed).is_err(),
        Fault::ClockJump { seconds } => {
            let ahead = write(testbed)?.as_second() - jiff::Timestamp::now().as_second();
            ahead > seconds / 2
        }
    })
}

#[test]
fn each_fault_that_the_testbed_injects_takes_effect_and_ends_when_it_is_removed() -> Result<()> {
    let mut testbed = Testbed::start(&Plan::new(2, 1))?;
    std::fs::create_dir_all(testbed.machines[VICTIM].data_dir().join(EMPTY_DIR))?;
    for fault in [
        Fault::Partition,
        Fault::Loss { percent: 100 },
        Fault::Delay(LATE),
        Fault::SlowDisk(LATE),
        Fault::FullDisk,
        Fault::HungMount,
        Fault::MemoryCap { bytes: 0 },
        Fault::ClockJump { seconds: 600 },
        Fault::Pause,
        Fault::Kill,
    ] {
        testbed.inject(VICTIM, fault)?;
        let has_shown = eventually("the fault is checked", TIMEOUT, || shows(&mut testbed, fault));
        ensure!(has_shown?, "{fault:?} has no effect");
        testbed.heal()?;
        eventually("the fault ends", TIMEOUT, || {
            write(&mut testbed)?;
            ensure!(!shows(&mut testbed, fault)?, "it still shows");
            Ok(())
        })
        .with_context(|| format!("{fault:?}"))?;
    }
    Ok(())
}
