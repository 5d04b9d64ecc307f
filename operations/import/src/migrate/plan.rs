//! The migration plan for one machine: Xebec's flags, the files to copy, and what the operator must know or do first.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use file_util::atomic_file::{self, Draft};
use file_util::text_file;
use flag_sources::k3s::Role;
use machine::service::Service;

use super::OwnFlags;
use super::settings::{Setting, Translated};
use super::unit::Unit;
use crate::Credentials;

pub const REGISTRIES: &str = "/etc/xebec/registries.yaml";
pub const STATIC_PODS: &str = "agent/pod-manifests";
/// The name suffixes of the flags whose values are secret and not printed.
const SECRET_FLAGS: [&str; 4] = ["token", "access-key", "secret-key", "s3-proxy"];
/// The directories of a k3s or kubeadm installation that are deleted when it is uninstalled.
const OLD_DIRECTORIES: [&str; 4] = ["/etc/rancher/", "/var/lib/rancher/", "/etc/kubernetes/", "/var/lib/kubelet/"];

/// The part of a machine's old installation that one migration command replaces: its control plane or its node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    ControlPlane,
    Node,
}

struct NewFile {
    /// The path of the file to write. A relative path is relative to the data directory.
    target: PathBuf,
    source: PathBuf,
    /// The text to write, which was translated from the old installation's file `source`. It is `None` if that file is copied unchanged.
    text: Option<String>,
}

pub struct Plan {
    pub(super) part: Part,
    pub(super) old_service: &'static str,
    pub(super) service: Service,
    pub(super) settings: Translated,
    /// The steps that the operator must take before the plan can be applied.
    pub(super) preconditions: Vec<String>,
    /// Whether an earlier step has already installed Xebec as this machine's node.
    pub(super) is_node_migrated: bool,
    files: Vec<NewFile>,
    own: OwnFlags,
}

impl Plan {
    pub(super) fn new(part: Part, old: &Unit, is_master: bool, own: OwnFlags) -> Self {
        Self {
            part,
            old_service: old.name,
            service: if is_master { Service::SERVER } else { Service::AGENT },
            settings: Translated::default(),
            preconditions: Vec::new(),
            is_node_migrated: false,
            files: Vec::new(),
            own,
        }
    }

    /// Returns the role in which the new service runs after the migration.
    pub(super) fn role(&self) -> Role {
        (self.own.role)(self.service.role)
    }

    /// Translates the old kubelet's settings and adds them to the plan. `arguments` are the names and values of its flags. The
    /// configuration `files` are read before the files that the flags name.
    pub(super) fn add_kubelet(&mut self, arguments: &[(String, String)], files: Vec<PathBuf>) -> Result<()> {
        let translated = kubelet_config::translate(arguments, files, self.own.label_rules)?;
        self.settings.add_kubelet(translated);
        Ok(())
    }

    pub(super) fn note(&mut self, text: impl Into<String>) {
        self.settings.notes.push(text.into());
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.settings.flags.push(Setting::new(name, value));
    }

    /// Removes every occurrence of the flag `name` from the migration plan, and returns the value of the last one.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        let last = self.settings.flags.extract_if(.., |flag| flag.name == name).last()?;
        Some(last.value().to_owned())
    }

    /// Adds the names in the old API server's certificate as `--tls-san`, because clients keep using them.
    pub(super) fn add_tls_sans(&mut self, pki_dir: &Path) {
        match Credentials::read(pki_dir) {
            Ok(credentials) => credentials.tls_sans().for_each(|name| self.set("tls-san", name)),
            Err(_) => self.note(format!(
                "the certificates in {} cannot be read: pass the API's names as --tls-san",
                pki_dir.display()
            )),
        }
    }

    /// Adds to the plan the old unit's environment variables for proxies, S3 and trusted CAs.
    pub(super) fn add_environment(&mut self, unit: &Unit) {
        let is_kept = |name: &str| {
            name.to_uppercase().ends_with("_PROXY") || ["AWS_", "SSL_CERT_"].iter().any(|start| name.starts_with(start))
        };
        let kept = unit.environment.iter().filter(|(name, _)| is_kept(name));
        // k3s gives containerd its CONTAINERD_HTTP_PROXY as HTTP_PROXY.
        let kept = kept.map(|(name, value)| (name.trim_start_matches("CONTAINERD_"), value));
        let text = String::from_iter(
            kept.map(|(name, value)| format!("{name}=\"{}\"\n", value.replace('\\', r"\\").replace('"', "\\\""))),
        );
        if !text.is_empty() {
            self.add_translation(&unit.file, &self.service.environment_file(), text);
        }
    }

    pub(super) fn add_translation(&mut self, source: &Path, target: &Path, text: String) {
        self.files.push(NewFile { target: target.into(), source: source.into(), text: Some(text) });
    }

    /// Adds to the plan the copying of a file, or of the files below a directory, if `source` exists.
    pub(super) fn add_copy(&mut self, source: &Path, target: &Path) -> Result<()> {
        if source.is_file() {
            self.files.push(NewFile { target: target.into(), source: source.into(), text: None });
        }
        self.add_copies(source, target, |_| true)
    }

    /// Adds to the plan the copying of those entries of a directory whose names `is_wanted` accepts.
    pub(super) fn add_copies(&mut self, source: &Path, target: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<()> {
        for name in names_in(source)?.into_iter().filter(|name| is_wanted(name)) {
            self.add_copy(&source.join(&name), &target.join(&name))?;
        }
        Ok(())
    }

    /// Adds the copying of static pod manifests to the plan. `source` is a directory of manifests, or one manifest.
    pub(super) fn add_static_pods(&mut self, source: &Path, except: &[&str]) -> Result<()> {
        if source.is_file() {
            return self.add_copy(source, &Path::new(STATIC_PODS).join(source.file_name().unwrap_or_default()));
        }
        self.add_copies(source, Path::new(STATIC_PODS), |name| !except.contains(&name) && source.join(name).is_file())
    }

    /// Prints the plan, without the flags that later flags override.
    pub fn print(&self, data_dir: &Path) {
        let (mut shown, mut notes) = (Vec::new(), self.settings.notes.clone());
        for flag in self.settings.effective(&self.role().flags) {
            let (name, value) = (&flag.name, flag.value());
            let is_secret = SECRET_FLAGS.iter().any(|end| name.ends_with(end));
            shown.push(format!("{name}: {}", if is_secret { "(hidden)" } else { value }));
            if OLD_DIRECTORIES.iter().any(|old| value.starts_with(old)) {
                notes.push(format!("{value} stays in use: keep it when you remove the old installation"));
            }
        }
        let files = self.files.iter().map(|file| {
            let target = data_dir.join(&file.target);
            let exists = if target.exists() { " (exists, and is not overwritten)" } else { "" };
            format!("{} -> {}{exists}", file.source.display(), target.display())
        });
        let (old, new) = (self.old_service, self.service.name());
        let service = match self.part {
            Part::ControlPlane => format!("{new} is installed and started"),
            Part::Node => {
                format!("{old} is disabled, and {new} runs this node from the next reboot on")
            }
        };
        section(&format!("Settings for {}", self.service.config_file().display()), &shown);
        section("Files", &Vec::from_iter(files));
        section("Services", &[service]);
        section("Notes", &notes);
        section("Not supported", &self.settings.unsupported);
        section("Before --apply", &self.preconditions);
    }

    /// Writes the plan's files. Each is written atomically, so a second run completes an interrupted one.
    pub fn write_files(&self, data_dir: &Path) -> Result<()> {
        if self.old_service.starts_with("k3s") {
            machine::k3s_guard::write()?;
        }
        if self.part == Part::Node && !self.is_node_migrated {
            machine::pending_reboot::record()?;
        }
        for file in &self.files {
            let target = data_dir.join(&file.target);
            if !target.exists() {
                file.write(&target)
                    .with_context(|| format!("cannot copy {} to {}", file.source.display(), target.display()))?;
            }
        }
        Ok(())
    }
}

impl NewFile {
    fn write(&self, target: &Path) -> Result<()> {
        target.parent().map_or(Ok(()), fs::create_dir_all)?;
        if let Some(text) = &self.text {
            return Ok(atomic_file::write_private(target, text)?);
        }
        // An archive of images may be larger than the memory.
        let (mut source, mut copy) = (BufReader::new(File::open(&self.source)?), Draft::create(target, 0o600)?);
        while let length @ 1.. = source.fill_buf()?.len() {
            copy.append(source.buffer())?;
            source.consume(length);
        }
        Ok(copy.finish()?)
    }
}

pub fn section(title: &str, lines: &[String]) {
    if !lines.is_empty() {
        println!("{title}:\n  {}\n", lines.join("\n  "));
    }
}

/// Returns the sorted names of a directory's entries, without hidden ones. The list is empty if the path is not a directory.
pub fn names_in(directory: &Path) -> Result<Vec<String>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let names: io::Result<Vec<String>> = fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect());
    let mut names = names.with_context(|| format!("cannot read {}", directory.display()))?;
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    Ok(names)
}

pub fn read(file: &Path) -> Result<String> {
    text_file::read(file).with_context(|| format!("cannot read {}", file.display()))
}
