//! Merges the operator's drop-in files into containerd's configuration, key by key (ADR 0077).
//!
//! containerd's own `imports` option is empty: before containerd 2, an imported file replaces a plugin's whole section, and one invalid
//! file keeps containerd from starting.

use std::path::{Path, PathBuf};

use file_util::text_file;
use toml::{Table, Value};

use super::config::{CRI_PLUGIN, IMAGES_PLUGIN, table_at};
use super::handlers;
use super::handlers::{RUNTIMES, SYSTEMD_CGROUP};
use super::programs::Version;

/// The directory with the drop-in configuration files of the containerd that is installed on the machine itself. Installers of container
/// runtimes, such as NVIDIA's, write their files there.
pub(super) const MACHINE_FOLDER: &str = "/etc/containerd/conf.d";
/// The name of the plugin whose section holds the CRI settings, except those for images, in version 3 of containerd's configuration format.
const RUNTIME_PLUGIN: &str = "io.containerd.cri.v1.runtime";
/// The containerd configuration keys that are in the images plugin in configuration version 3, but in the CRI plugin in version 2. Each is
/// given with the path of its table within version 2's CRI plugin.
const IMAGE_KEYS: [(&str, &[&str]); 9] = [
    ("snapshotter", &["containerd"]),
    ("disable_snapshot_annotations", &["containerd"]),
    ("discard_unpacked_layers", &["containerd"]),
    ("registry", &[]),
    ("image_decryption", &[]),
    ("max_concurrent_downloads", &[]),
    ("image_pull_progress_timeout", &[]),
    ("image_pull_with_sync_fs", &[]),
    ("stats_collect_period", &[]),
];
/// The keys of containerd's configuration that the agent relies on, and that drop-in files therefore may not set. Each comes with advice on
/// what to do instead.
const RESERVED: [(&[&str], &str); 7] = [
    (&["root"], "use --data-dir"),
    (&["state"], "remove it"),
    (&["grpc", "address"], "use --data-dir"),
    (&["required_plugins"], "remove it"),
    (&["imports"], "put those files into this folder"),
    (&["plugins", CRI_PLUGIN, "containerd", "snapshotter"], "use --snapshotter"),
    (
        &["plugins", CRI_PLUGIN, "cni", "conf_dir"],
        "remove it, or move the file to /etc/containerd/conf.d, from which only runtimes are taken",
    ),
];

/// The reason why a drop-in file is left out of containerd's configuration. The error never quotes the file, which may hold passwords.
#[derive(Debug, thiserror::Error)]
pub(super) enum DropInError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("line {line}: {message}")]
    Syntax { line: usize, message: String },
    #[error("version must be 2, 3 or 4")]
    Version,
    #[error("plugins.{0}: write the plugin's full name, such as \"{CRI_PLUGIN}\"")]
    ShortPluginName(String),
    #[error("{0} must be a table")]
    NoTable(String),
    #[error("{key} is set by Xebec: {fix}")]
    Reserved { key: String, fix: &'static str },
    #[error("containerd does not start with it: {0}")]
    Rejected(String),
}

/// A containerd drop-in file with its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DropIn {
    pub(super) path: PathBuf,
    text: String,
}

impl DropIn {
    pub(super) fn read(path: &Path) -> Result<DropIn, DropInError> {
        Ok(DropIn { text: text_file::read(path)?, path: path.to_owned() })
    }

    /// Returns containerd's configuration `config` with the keys of this drop-in file merged into it.
    pub(super) fn apply(&self, config: &Table, systemd_cgroup: bool) -> Result<Table, DropInError> {
        let mut merged = config.clone();
        let mut table = self.parse()?;
        if self.path.starts_with(MACHINE_FOLDER) {
            table = added_runtimes(table, systemd_cgroup);
        }
        merge(&mut merged, table, "")?;
        let is_changed = |(key, _): &&(&[&str], &str)| get(&merged, key) != get(config, key);
        if let Some((key, fix)) = RESERVED.iter().find(is_changed) {
            let key = key.join(".");
            return Err(DropInError::Reserved { key, fix });
        }
        if handlers::set_cgroup_driver(&mut merged, systemd_cgroup) {
            Ok(merged)
        } else {
            Err(DropInError::Reserved { key: SYSTEMD_CGROUP.into(), fix: "use --kubelet-arg=cgroup-driver" })
        }
    }

    /// Parses the drop-in file, with its keys translated to version 2 of the configuration format.
    fn parse(&self) -> Result<Table, DropInError> {
        let mut table: Table = self.text.parse().map_err(|error: toml::de::Error| {
            let before = self.text.bytes().take(error.span().map_or(0, |s| s.start));
            DropInError::Syntax {
                line: before.filter(|byte| *byte == b'\n').count() + 1,
                message: error.message().into(),
            }
        })?;
        if !matches!(table.remove("version"), None | Some(Value::Integer(2..=4))) {
            return Err(DropInError::Version);
        }
        if let Some(Value::Table(plugins)) = table.get_mut("plugins") {
            if let Some(short) = plugins.keys().find(|name| name.split('.').count() < 4) {
                return Err(DropInError::ShortPluginName(short.clone()));
            }
            translate_version_3(plugins)?;
            let servers = take_servers(plugins);
            merge(&mut table, servers, "")?;
        }
        Ok(table)
    }
}

/// Extracts the runtimes other than runc from one of the host's containerd drop-in files, and gives them the node's cgroup driver. The rest
/// of the file is ignored, because it configures the host's containerd and not the agent's.
fn added_runtimes(mut file: Table, systemd_cgroup: bool) -> Table {
    let mut runtimes = std::mem::take(table_at(&mut file, &RUNTIMES));
    runtimes.remove(handlers::DEFAULT);
    let mut added = Table::new();
    *table_at(&mut added, &RUNTIMES) = runtimes;
    handlers::set_cgroup_driver(&mut added, systemd_cgroup);
    added
}

/// Removes `cni.bin_dir` if a drop-in file has set `cni.bin_dirs`, because containerd cannot use both. A containerd before 2.1 knows only
/// `bin_dir`, and keeps it.
pub(super) fn prefer_bin_dirs(config: &mut Table, version: impl FnOnce() -> Option<Version>) {
    let cni = table_at(config, &["plugins", CRI_PLUGIN, "cni"]);
    if cni.contains_key("bin_dirs") && version() >= Some([2, 1, 0]) {
        cni.remove("bin_dir");
    }
}

/// The `*.toml` files of a folder, in the order of their names.
pub(super) fn list(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let is_one = |name: &str| !name.starts_with('.') && name.ends_with(".toml");
    let entries = entries.filter(|entry| is_one(&entry.file_name().to_string_lossy()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Translates the plugin settings of a containerd configuration from version 3 of the format to version 2. Keys that exist only in version
/// 3 are not moved, and containerd 2 still reads them.
fn translate_version_3(plugins: &mut Table) -> Result<(), DropInError> {
    let mut cri = match plugins.remove(RUNTIME_PLUGIN) {
        None => Table::new(),
        Some(Value::Table(runtime)) => runtime,
        Some(_) => return Err(DropInError::NoTable(RUNTIME_PLUGIN.into())),
    };
    if let Some(Value::Table(images)) = plugins.get_mut(IMAGES_PLUGIN) {
        for (key, place) in IMAGE_KEYS {
            if let Some(value) = images.remove(key) {
                table_at(&mut cri, place).insert(key.into(), value);
            }
        }
        if let Some(image) = get(images, &["pinned_images", "sandbox"]) {
            cri.insert("sandbox_image".into(), image.clone());
        }
    }
    let moved = Table::from_iter([(CRI_PLUGIN.into(), cri.into())]);
    merge(plugins, moved, "plugins.")
}

/// Removes the sections of version 4 for containerd's sockets, and returns them under their keys in version 2. containerd 2.3 would ignore
/// the socket's address in version 2 if such a section were present.
fn take_servers(plugins: &mut Table) -> Table {
    let section = |key: &str| Some((key.to_owned(), plugins.remove(&format!("io.containerd.server.v1.{key}"))?));
    ["grpc", "ttrpc"].into_iter().filter_map(section).collect()
}

fn get<'a>(table: &'a Table, path: &[&str]) -> Option<&'a Value> {
    let (first, rest) = path.split_first()?;
    rest.iter().try_fold(table.get(*first)?, |value, key| value.get(*key))
}

/// Merges `from` into `into`. Tables are merged recursively; any other value, including a list, replaces the previous one.
fn merge(into: &mut Table, from: Table, prefix: &str) -> Result<(), DropInError> {
    for (key, value) in from {
        match (into.get_mut(&key), value) {
            (Some(Value::Table(into)), Value::Table(from)) => {
                merge(into, from, &format!("{prefix}{key}."))?;
            }
            (Some(Value::Table(_)), _) => {
                return Err(DropInError::NoTable(format!("{prefix}{key}")));
            }
            (_, value) => {
                into.insert(key, value);
            }
        }
    }
    Ok(())
}

/// The search for the drop-in file that keeps containerd from starting: containerd is started with one file fewer each time, until it
/// responds.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// The drop-in files that are currently left out of containerd's configuration, in reverse file order. Each is paired with the error of
    /// the last start of containerd that included it.
    suspects: Vec<(DropIn, String)>,
    /// The drop-in files that have been identified once as the reason why containerd does not start. They are tried again, since containerd
    /// may have failed for a transient reason.
    warned: Vec<DropIn>,
    /// The containerd drop-in files that were rejected, each with its error. They are left out of containerd's configuration until their
    /// content changes.
    rejected: Vec<(DropIn, String)>,
}

impl Search {
    /// Records that containerd exited with `error` before it responded. `last` is the last drop-in file in the configuration that it was
    /// started with, and is left out of the next start. If `last` is `None`, containerd fails even without drop-in files, so none of them
    /// is suspected any longer.
    pub(super) fn failed(&mut self, last: Option<&DropIn>, error: String) {
        match last {
            Some(last) => self.suspects.push((last.clone(), error)),
            // It fails without any, so they are not the cause.
            None => self.suspects.clear(),
        }
    }

    /// Records that containerd has started and responds. If drop-in configuration files were left out after failed starts, the one that was
    /// left out last is taken to be the cause. The others are included again at the next start.
    pub(super) fn started(&mut self) {
        match self.suspects.pop() {
            None => self.warned.clear(),
            Some((file, _)) if !self.warned.contains(&file) => self.warned.push(file),
            Some(found) => {
                self.rejected.retain(|(file, _)| file.path != found.0.path);
                self.rejected.push(found);
            }
        }
        self.suspects.clear();
    }

    pub(super) fn admit(&self, file: DropIn) -> Result<DropIn, DropInError> {
        let mut left_out = self.rejected.iter().chain(&self.suspects);
        match left_out.find(|(known, _)| *known == file) {
            Some((_, error)) => Err(DropInError::Rejected(error.clone())),
            None => Ok(file),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::config::tests::facts;
    use super::super::config::{Options, Paths, base};
    use super::*;

    fn file(path: &str, text: &str) -> DropIn {
        DropIn { path: path.into(), text: text.into() }
    }

    fn apply(text: &str) -> Result<Table, DropInError> {
        let paths = Paths::new(Path::new("/data/agent")).expect("a short path");
        let config = base(&paths, &facts(), &Options::default(), "overlayfs");
        file("a.toml", text).apply(&config, true)
    }

    #[test]
    fn containerd_drop_ins_of_config_versions_2_and_3_merge_into_existing_sections() {
        let second = r#"
            [plugins."io.containerd.grpc.v1.cri"]
            max_concurrent_downloads = 9
            sandbox_image = "pause"
            containerd.discard_unpacked_layers = true
            containerd.runtimes.youki.runtime_type = "io.containerd.runc.v2""#;
        let third = r#"version = 3
            [plugins."io.containerd.cri.v1.images"]
            max_concurrent_downloads = 9
            discard_unpacked_layers = true
            pinned_images.sandbox = "pause"
            [plugins."io.containerd.cri.v1.runtime".containerd.runtimes.youki]
            runtime_type = "io.containerd.runc.v2""#;
        let [second, mut third] = [second, third].map(|text| apply(text).expect("it is valid"));
        let cri = &second["plugins"][CRI_PLUGIN];
        assert_eq!(*cri, third["plugins"][CRI_PLUGIN]);
        assert_eq!(third["version"], 2.into());
        assert_eq!(cri["max_concurrent_downloads"], 9.into());
        assert_eq!(cri["enable_cdi"], true.into());
        let options = &cri["containerd"]["runtimes"]["youki"]["options"];
        assert_eq!(options[SYSTEMD_CGROUP], true.into());
        assert!(handlers::names(&mut third).iter().eq(["runc", "youki"]));
    }

    #[test]
    fn containerd_drop_in_of_version_4_keeps_the_address_of_the_socket() {
        let fourth = apply("version = 4\nplugins.'io.containerd.server.v1.grpc'.gid = 7").expect("it is valid");
        assert_eq!(fourth, apply("grpc.gid = 7").expect("it is valid"));
        assert!(fourth["grpc"].get("address").is_some());
    }

    #[test]
    fn cni_bin_dirs_of_a_drop_in_replace_bin_dir_if_containerd_knows_them() {
        let several = "plugins.'io.containerd.cri.v1.runtime'.cni.bin_dirs = ['/a', '/b']";
        for (text, version, is_kept) in [(several, [2, 1, 0], false), (several, [2, 0, 9], true), ("", [2, 1, 0], true)]
        {
            let mut config = apply(text).expect("it is valid");
            prefer_bin_dirs(&mut config, || Some(version));
            assert_eq!(config["plugins"][CRI_PLUGIN]["cni"].get("bin_dir").is_some(), is_kept, "{text} {version:?}");
        }
    }

    #[test]
    fn error_for_an_invalid_containerd_drop_in_gives_the_reason_without_quoting_values() {
        let cri = format!("[plugins.\"{CRI_PLUGIN}\".containerd]\n");
        let cgroupfs = format!("{cri}runtimes.runc.options.SystemdCgroup = false");
        for (text, expected) in [
            ("a = 1\npassword = \"secret", "line 2: "),
            ("version = 1", "version must be 2, 3 or 4"),
            ("version = 4\nplugins.'io.containerd.server.v1.grpc'.address = '/secret'", "grpc.address is set by Xebec"),
            ("[plugins.cri]", "plugins.cri: write the plugin's full name"),
            ("root = \"/secret\"", "root is set by Xebec: use --data-dir"),
            ("imports = ['/secret/*.toml']", "imports is set by Xebec"),
            ("plugins = 1", "plugins must be a table"),
            (&format!("{cri}snapshotter = \"zfs\""), "use --snapshotter"),
            (&cgroupfs, "SystemdCgroup is set by Xebec"),
        ] {
            let error = apply(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
        apply(&format!("{cri}snapshotter = \"overlayfs\"")).expect("it changes nothing");
    }

    #[test]
    fn search_for_drop_ins_that_break_containerd_leaves_out_exactly_the_broken_files() {
        let files = ["a", "b", "c"].map(|name| file(name, ""));
        let admitted = |search: &Search| -> Vec<DropIn> {
            let all = files.iter().cloned();
            all.filter_map(|file| search.admit(file).ok()).collect()
        };
        let all = ["", "a", "b", "c", "ab", "ac", "bc", "abc"];
        for (broken, other_failures) in all.iter().flat_map(|b| (0..6).map(move |n| (b, n))) {
            let is_broken = |file: &DropIn| broken.contains(&*file.path.to_string_lossy());
            let mut search = Search::default();
            for start in 0..40 {
                let used = admitted(&search);
                if start < other_failures || used.iter().any(is_broken) {
                    search.failed(used.last(), "no".into())
                } else {
                    search.started()
                }
            }
            let good: Vec<_> = files.iter().filter(|f| !is_broken(f)).cloned().collect();
            assert_eq!(admitted(&search), good, "{broken}");
            search.admit(file("a", "corrected")).expect("another text");
        }
    }

    #[test]
    fn only_additional_runtimes_are_taken_from_the_drop_ins_of_the_hosts_own_containerd() {
        let text = r#"
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "registry.k8s.io/pause:3.8"
            cni.conf_dir = "/etc/cni/net.d"
            containerd.runtimes.runc.options.BinaryName = ""
            containerd.runtimes.nvidia-cdi = {runtime_type = "io.containerd.runc.v2", options.SystemdCgroup = false}"#;
        let before = apply("").unwrap();
        let mut after = file("/etc/containerd/conf.d/99-nvidia.toml", text).apply(&before, true).unwrap();
        let added = table_at(&mut after, &RUNTIMES).remove("nvidia-cdi").unwrap();
        assert_eq!(added["options"][SYSTEMD_CGROUP], true.into());
        assert_eq!(after, before);
    }
}
