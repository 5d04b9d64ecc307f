//! Collects the programs of a machine that installs Xebec from its binary.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;
use testbed::{example_images, kubectls, run};

/// A script that fills the folder `$1` with the binary `$2`, the kubectl `$3` and the images `$4`. Debian's own containerd stays off.
const FILL: &str = r#"umask 022; cd "$1"; chmod 755 .; mkdir -p local/bin share/xebec/images lib/systemd/system
    strip -o local/bin/xebec "$2"; install "$3" local/bin/kubectl; cp "$4" share/xebec/images
    ln -s /dev/null lib/systemd/system/containerd.service"#;

/// Returns a folder for [`testbed::FreshMachine::boot_with_runtime`], with this binary of Xebec, kubectl and the example's images.
pub fn node_programs(xebec: &Path) -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    let mut command = Command::new("sh");
    command.args(["-ec", FILL, "sh"]).arg(folder.path()).arg(xebec);
    run(command.arg(kubectls().pop().context("no kubectl")?).arg(example_images()?), "")?.ok()?;
    Ok(folder)
}
