//! The sections of `xebec report` about this machine. None of them needs the API.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use file_util::text_file;
use flag_sources::config_file::Configuration;
use kubelet_config::yaml::scalars_as_text;
use machine::service::Service;
use serde_json::Value;
use tokio::process::Command;

use super::{Section, section};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of bytes at the end of each log file that the report includes.
const LOG_BYTES: u64 = 256 << 10;
/// The maximum number of lines of each command's output in the report. Thousands of Services produce many rules.
const MAX_LINES: usize = 10_000;
const JOURNAL_LINES: usize = 2000;
const COMMANDS: [(&str, &str); 7] = [
    ("Kernel", "uname -a"),
    ("Addresses", "ip -details address"),
    ("Routes", "ip route show table all"),
    ("Routing rules", "ip rule"),
    ("nftables", "nft list ruleset"),
    ("iptables", "iptables-save"),
    ("ip6tables", "ip6tables-save"),
];

/// Returns the report's sections about the machine's disk, network and configuration.
pub async fn state(data_dir: &Path) -> Vec<Section> {
    let mut sections = vec![section("Disk", output("df -h", Some(data_dir)).await)];
    for (title, command) in COMMANDS {
        sections.push(section(title, output(command, None).await));
    }
    // JSON has no comments, and each value is in quotes beside its name, where redaction finds all of it.
    let as_json = |file: PathBuf| section(file.display(), configuration(&file).map(|entries| format!("{entries:#}")));
    sections.extend(configuration_files().map(as_json));
    sections
}

pub async fn logs(data_dir: &Path) -> [Section; 2] {
    let service = Service::configured().next().unwrap_or(Service::SERVER);
    [
        section("Journal", output(&service.init().log_command(JOURNAL_LINES), None).await),
        section("containerd's log", tail(&data_dir.join("agent/containerd/containerd.log"))),
    ]
}

/// Returns the tokens and keys that the machine's service is given, so that they can be redacted. The error of an S3 server, for example,
/// quotes the access key.
pub fn credentials(data_dir: &Path) -> Vec<String> {
    let mut found = Vec::from_iter(text_file::read(data_dir.join("server/token")));
    let mut add = |name: &str, value: &str| {
        if ["token", "key", "key_id", "password"].iter().any(|end| name.to_lowercase().ends_with(end)) {
            found.push(value.to_owned());
        }
    };
    for entries in configuration_files().flat_map(|file| configuration(&file)) {
        for (name, value) in entries.as_object().into_iter().flatten() {
            add(name, value.as_str().unwrap_or_default());
        }
    }
    for variables in Service::configured().flat_map(|service| text_file::read(service.environment_file())) {
        for (name, value) in variables.lines().filter_map(|line| line.split_once('=')) {
            add(name.trim(), value.trim_matches([' ', '"', '\'']));
        }
    }
    found
}

fn configuration_files() -> impl Iterator<Item = PathBuf> {
    let main = Service::configured().map(Service::config_file);
    main.flat_map(|file| Configuration::WithDropIns(&file).files().unwrap_or(vec![file]))
}

fn configuration(file: &Path) -> Result<Value> {
    scalars_as_text(&text_file::read(file)?)
}

/// Runs a command line and returns its output, regardless of its exit status.
async fn output(line: &str, path: Option<&Path>) -> Result<String> {
    let mut words = line.split(' ');
    let name = words.next().unwrap_or_default();
    let mut command = Command::new(node::find_program(name).with_context(|| format!("{name} is not installed"))?);
    let output = command.args(words).args(path).kill_on_drop(true).output();
    let output = tokio::time::timeout(COMMAND_TIMEOUT, output).await??;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let mut lines = text.split_inclusive('\n');
    let shown: String = lines.by_ref().take(MAX_LINES).collect();
    Ok(match lines.count() {
        0 => shown,
        more => format!("{shown}and {more} more lines"),
    })
}

/// Returns the end of a file, in whole lines only, because half of a credential would not be recognized for redaction.
pub fn tail(path: &Path) -> Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let start = file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_BYTES)))?;
    file.take(LOG_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).split_inclusive('\n').skip(usize::from(start > 0)).collect())
}
