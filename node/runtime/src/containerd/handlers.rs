//! Runtime handlers: the runtimes that are installed, by the names that RuntimeClasses have for them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use node_io::find_program;
use toml::{Table, Value};

use super::ContainerdError;
use super::config::{CRI_PLUGIN, path_value, table_at};

pub(super) const DEFAULT: &str = "runc";
/// The containerd shim for all runtimes whose command line is compatible with runc's.
const RUNC_SHIM: &str = "io.containerd.runc.v2";
const KATA_SHIM: &str = "io.containerd.kata.v2";
/// The directory in which NVIDIA's GPU operator installs its container runtime. That runtime is preferred to one that is installed on the
/// host, which does not know about the GPU driver that the operator has installed.
const NVIDIA_TOOLKIT: &str = "/usr/local/nvidia/toolkit";
pub(super) const RUNTIMES: [&str; 4] = ["plugins", CRI_PLUGIN, "containerd", "runtimes"];
pub(super) const SYSTEMD_CGROUP: &str = "SystemdCgroup";

/// The known runtime handlers, each with its name, its program and containerd's `runtime_type`.
const KNOWN: [(&str, &str, &str); 5] = [
    (DEFAULT, "runc", RUNC_SHIM),
    ("crun", "crun", RUNC_SHIM),
    ("nvidia", "nvidia-container-runtime", RUNC_SHIM),
    ("runsc", "containerd-shim-runsc-v1", "io.containerd.runsc.v1"),
    ("kata", "containerd-shim-kata-v2", KATA_SHIM),
];

#[derive(Debug, Clone)]
pub(super) struct Handler {
    name: &'static str,
    program: PathBuf,
    runtime_type: &'static str,
}

/// Returns the runtime handlers that are installed. It is an error if runc is not among them.
pub(super) fn installed() -> Result<Vec<Handler>, ContainerdError> {
    let handlers = detect(|program| {
        let in_toolkit = Some(Path::new(NVIDIA_TOOLKIT).join(program));
        in_toolkit.filter(|path| path.is_file()).or_else(|| find_program(program))
    });
    if handlers.iter().any(|handler| handler.name == DEFAULT) {
        Ok(handlers)
    } else {
        Err(ContainerdError::NotInstalled { program: "runc", package: "runc" })
    }
}

pub(super) fn detect(find: impl Fn(&str) -> Option<PathBuf>) -> Vec<Handler> {
    let one = |(name, program, runtime_type)| Some(Handler { name, program: find(program)?, runtime_type });
    KNOWN.into_iter().filter_map(one).collect()
}

/// Builds the TOML table `runtimes` of containerd's configuration, with one entry for each handler.
pub(super) fn runtimes(handlers: &[Handler]) -> Table {
    let mut runtimes = Table::new();
    for handler in handlers {
        let runtime = table_at(&mut runtimes, &[handler.name]);
        runtime.insert("runtime_type".into(), handler.runtime_type.into());
        match handler.runtime_type {
            RUNC_SHIM => {
                let options = table_at(runtime, &["options"]);
                options.insert("BinaryName".into(), path_value(&handler.program));
            }
            // A privileged container would hand all of the host's disks to its virtual machine.
            KATA_SHIM => {
                runtime.insert("privileged_without_host_devices".into(), true.into());
            }
            _ => {}
        }
    }
    runtimes
}

/// Returns the names of the runtime handlers in a containerd configuration, including those that drop-in files have added.
pub(super) fn names(config: &mut Table) -> BTreeSet<String> {
    table_at(config, &RUNTIMES).keys().cloned().collect()
}

/// Sets the option `SystemdCgroup` to `systemd` for every runtime handler in containerd's configuration that uses the runc shim. Returns
/// `false` if one of these handlers was previously set to the other cgroup driver.
pub(super) fn set_cgroup_driver(config: &mut Table, systemd: bool) -> bool {
    let mut all_agree = true;
    for (_, runtime) in table_at(config, &RUNTIMES) {
        if let Value::Table(runtime) = runtime
            && runtime.get("runtime_type") == Some(&RUNC_SHIM.into())
        {
            let options = table_at(runtime, &["options"]);
            let former = options.insert(SYSTEMD_CGROUP.into(), systemd.into());
            all_agree &= former.is_none_or(|former| former == systemd.into());
        }
    }
    all_agree
}

/// Configures gVisor to use the systemd cgroup driver. Its shim reads that setting only from a file of its own, which is written to `file`.
pub(super) fn use_systemd_in_runsc(config: &mut Table, file: &Path) -> std::io::Result<()> {
    const TEXT: &str = "[runsc_config]\nsystemd-cgroup = \"true\"\n";
    let Some(Value::Table(runsc)) = table_at(config, &RUNTIMES).get_mut("runsc") else {
        return Ok(());
    };
    let options = table_at(runsc, &["options"]);
    options.insert("TypeUrl".into(), "io.containerd.runsc.v1.options".into());
    options.insert("ConfigPath".into(), path_value(file));
    super::write_if_changed(file, TEXT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_installed_oci_runtime_is_configured_as_a_containerd_runtime_handler() {
        let all = detect(|program| (program != "crun").then(|| format!("/bin/{program}").into()));
        let mut config = Table::new();
        *table_at(&mut config, &RUNTIMES) = runtimes(&all);
        assert!(set_cgroup_driver(&mut config, true));
        let expected = toml::toml! {
            [runc]
            runtime_type = "io.containerd.runc.v2"
            options = { BinaryName = "/bin/runc", SystemdCgroup = true }
            [nvidia]
            runtime_type = "io.containerd.runc.v2"
            options = { BinaryName = "/bin/nvidia-container-runtime", SystemdCgroup = true }
            [runsc]
            runtime_type = "io.containerd.runsc.v1"
            [kata]
            runtime_type = "io.containerd.kata.v2"
            privileged_without_host_devices = true
        };
        assert_eq!(*table_at(&mut config, &RUNTIMES), expected);
        assert!(!set_cgroup_driver(&mut config, false));
    }
}
