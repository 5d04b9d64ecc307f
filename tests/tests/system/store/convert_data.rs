//! Tests `xebec convert-data` on the data of a store that does not run as root. Needs root.

use std::process::Command;

use anyhow::{Result, ensure};
use tests::{StoreCluster, contains, convert_data, ensure_root_in_sandbox, output};

const NOBODY: &str = "65534";

#[test]
fn converting_the_data_directory_as_root_does_not_change_the_owner_of_its_files() -> Result<()> {
    ensure_root_in_sandbox()?;
    let mut cluster = StoreCluster::bootstrap(&[])?;
    cluster.kill(0)?;
    let data = cluster.data(0);
    convert_data(&data, "0.5")?;
    let mut chown = Command::new("chown");
    chown.args(["-R", &format!("{NOBODY}:{NOBODY}")]);
    output(chown.arg(&data))?;
    output(Command::new("chmod").arg("755").arg(cluster.directory()))?;
    for version in ["0.4", "0.6"] {
        contains(&convert_data(&data, version)?, "Converted")?;
        let mut find = Command::new("find");
        find.arg(&data);
        find.args(["!", "-uid", NOBODY, "-o", "!", "-gid", NOBODY]);
        let foreign = output(&mut find)?;
        ensure!(foreign.is_empty(), "{version}: {foreign}");
    }
    Ok(())
}
