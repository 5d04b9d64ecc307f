//! Runs `helm` in an empty home directory, with limits on its time and memory. It does not outlive its caller.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use api_client::User;
use base64::prelude::{BASE64_STANDARD, Engine};
use file_util::atomic_file;
use rustix::process::{Resource, Rlimit, Signal, set_parent_process_death_signal, setrlimit};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::HelmConfig;
use super::error::ChartError;
use super::inputs::{Inputs, REGISTRY_CONFIG, Source};
use super::release::Release;
use crate::objects::Api;

pub const NAME: &str = "helm";
const MAX_MEMORY_BYTES: u64 = 2 << 30;
/// The size of the largest file that Helm may download.
const MAX_FILE_BYTES: u64 = 256 << 20;
/// The number of bytes that are kept from the end of Helm's error output.
const MAX_MESSAGE_BYTES: usize = 2000;
/// The number of bytes that are read of Helm's output.
const MAX_OUTPUT_BYTES: u64 = 64 << 20;
/// The chart's file in Helm's home directory.
const CHART: &str = "chart.tgz";
/// A template that prints a comment with the JSON of each YAML document in its values, both in base64.
const PARSER: &str =
    "{{ range .Values.documents }}\n# parsed {{ b64dec . | fromYaml | toJson | b64enc }}\n{{ end }}\nkind: None\n";
/// The time that a Helm process gets for downloads and API requests. Between two writes of its revision, it gets this time plus twice its
/// `--timeout`, because it may wait for the deletion of an old hook, and then for the new one.
const EXTRA_TIME: Duration = Duration::from_secs(120);
const INHERITED: [&str; 7] =
    ["PATH", "HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR"];

/// Removes the temporary home directories of Helm runs, which remain if the master was killed. They hold chart values and credentials.
pub fn remove_leftovers(config: &HelmConfig) {
    let _ = std::fs::remove_dir_all(config.directory.join(NAME));
}

/// The Helm operation to run. Only an installation runs a chart's install hooks, and only an upgrade deletes what the chart no longer
/// renders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Install,
    Upgrade,
}

/// A runner of Helm commands for one release.
pub struct Helm<'a> {
    config: &'a HelmConfig,
    api: &'a Api,
    pub release: &'a Release,
    /// The user whom Helm impersonates.
    user: User,
    pub timeout: Duration,
    program: PathBuf,
    home: tempfile::TempDir,
}

impl<'a> Helm<'a> {
    pub fn new(
        config: &'a HelmConfig,
        api: &'a Api,
        release: &'a Release,
        user: User,
        timeout: Duration,
    ) -> Result<Self, ChartError> {
        let program = std::path::absolute((config.find_program)(NAME).ok_or(ChartError::NoProgram)?)?;
        let homes = config.directory.join(NAME);
        atomic_file::private_folder(&homes).map_err(io::Error::other)?;
        let home = tempfile::tempdir_in(homes)?;
        Ok(Self { config, api, release, user, timeout, program, home })
    }

    /// Puts the chart and the files of `inputs` into Helm's home directory. A dry run and the upgrade then see the same chart.
    pub async fn download(&self, source: Source, inputs: &Inputs) -> Result<(), ChartError> {
        for (name, content) in &inputs.files {
            self.put(name, content).await?;
        }
        let (file, folder) = (self.home.path().join(CHART), self.home.path().join("download"));
        let reference = match source {
            Source::Url(url) => url,
            Source::Archive(bytes) => return Ok(tokio::fs::write(file, bytes).await?),
            Source::Static(name) => {
                let found = self.config.directory.join("static").join(name);
                if !found.is_file() {
                    return Err(ChartError::Missing("chart", format!("{} on the leading master", found.display())));
                }
                return Ok(tokio::fs::copy(found, file).await.map(drop)?);
            }
            Source::Repository { url, chart } => {
                let mut add = self.command();
                add.args(["repo", "add"]).args(&inputs.tls_flags).args(&inputs.repository_flags);
                add.args(["--", "repository", &url]);
                self.run(add, &inputs.password).await?;
                format!("repository/{chart}")
            }
        };
        tokio::fs::create_dir(&folder).await?;
        let mut pull = self.command();
        pull.args(["pull", "--destination"]).arg(&folder).args(&inputs.tls_flags).args(&inputs.pull_flags);
        pull.args(["--", &reference]);
        self.run(pull, &[]).await?;
        let pulled = tokio::fs::read_dir(folder).await?.next_entry().await?;
        Ok(tokio::fs::rename(pulled.ok_or(io::Error::other("it has downloaded no chart"))?.path(), file).await?)
    }

    /// Installs or upgrades the release with the downloaded chart.
    pub async fn deploy(&self, operation: Operation, inputs: &Inputs) -> Result<(), ChartError> {
        self.run(self.deployment(operation, inputs, &[]), &[]).await
    }

    /// Returns the manifest that an upgrade would apply, which has the values of Secrets.
    pub async fn render_upgrade(&self, inputs: &Inputs) -> Result<String, ChartError> {
        #[derive(Deserialize)]
        struct Printed {
            #[serde(default)]
            manifest: String,
        }
        let output =
            self.output(self.deployment(Operation::Upgrade, inputs, &["--dry-run=server", "--output=json"])).await?;
        let printed = serde_json::from_str::<Printed>(output.lines().last().unwrap_or_default());
        Ok(printed.map_err(|_| io::Error::other("its dry run has printed no release"))?.manifest)
    }

    fn deployment(&self, operation: Operation, inputs: &Inputs, flags: &[&str]) -> Command {
        let mut deploy = self.command();
        deploy.args(match operation {
            // It takes over the objects of a failed attempt, and deletes none.
            Operation::Install => ["install", "--replace"],
            // Without this flag, Helm would keep the old values when the last of them is removed.
            Operation::Upgrade => ["upgrade", "--reset-values"],
        });
        deploy.arg(self.timeout_flag()).args(&inputs.upgrade_flags).args(flags);
        deploy.args(["--", &self.release.name]).arg(self.home.path().join(CHART));
        deploy
    }

    /// Returns what Helm's YAML parser reads in each of the documents, or `None` if it rejects one.
    pub async fn parse_yaml(&self, documents: &[&str]) -> Result<Option<Vec<Value>>, ChartError> {
        let values = json!({"documents": Vec::from_iter(documents.iter().map(|text| BASE64_STANDARD.encode(text)))});
        for (name, text) in [
            ("parser/Chart.yaml", "{apiVersion: v2, name: parser, version: 1.0.0}"),
            ("parser/templates/all.yaml", PARSER),
            ("documents.json", &values.to_string()),
        ] {
            self.put(name, text.as_bytes()).await?;
        }
        let mut template = self.command();
        template.args(["template", "--values=documents.json", "./parser"]);
        let output = self.output(template).await?;
        let decode = |line: &str| {
            let value: Value =
                serde_json::from_slice(&BASE64_STANDARD.decode(line.strip_prefix("# parsed ")?).ok()?).ok()?;
            value.get("Error").is_none().then_some(value)
        };
        Ok(Some(Vec::from_iter(output.lines().filter_map(decode))).filter(|all| all.len() == documents.len()))
    }

    pub async fn has_server_side_apply(&self) -> Result<bool, ChartError> {
        let mut version = self.command();
        version.args(["version", "--short"]);
        Ok(!self.output(version).await?.starts_with("v3"))
    }

    pub async fn uninstall(&self) -> Result<(), ChartError> {
        let mut uninstall = self.command();
        uninstall.args(["uninstall", &self.timeout_flag(), "--", &self.release.name]);
        self.run(uninstall, &[]).await
    }

    /// Writes a file below Helm's home directory.
    async fn put(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let file = self.home.path().join(name);
        tokio::fs::create_dir_all(file.parent().unwrap_or(&file)).await?;
        tokio::fs::write(file, content).await
    }

    fn timeout_flag(&self) -> String {
        format!("--timeout={}s", self.timeout.as_secs())
    }

    fn command(&self) -> Command {
        let (mut command, home, api) = (Command::new(&self.program), self.home.path(), self.config.api);
        let no_proxy = std::env::var("NO_PROXY").or_else(|_| std::env::var("no_proxy")).unwrap_or_default();
        command
            .current_dir(home)
            .env_clear()
            .envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
            .env("NO_PROXY", if no_proxy == "*" { no_proxy } else { format!("{api},{no_proxy}") })
            .envs([("HOME", home), ("TMPDIR", home)])
            .env("KUBECONFIG", &self.config.kubeconfig)
            .env("HELM_KUBEAPISERVER", format!("https://{api}"))
            .env("HELM_KUBETLS_SERVER_NAME", "kubernetes")
            .env("HELM_KUBEASUSER", &self.user.name)
            .env("HELM_KUBEASGROUPS", self.user.groups.join(","))
            .env("HELM_NAMESPACE", &self.release.namespace)
            .env("HELM_DRIVER", self.release.driver)
            .env("HELM_REGISTRY_CONFIG", home.join(REGISTRY_CONFIG))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        // SAFETY: between fork and exec, `limit_itself` only makes system calls. It neither allocates nor takes a lock.
        #[allow(unsafe_code)]
        unsafe {
            command.pre_exec(limit_itself);
        }
        command
    }

    async fn output(&self, mut command: Command) -> Result<String, ChartError> {
        let path = self.home.path().join("output");
        command.stdout(std::fs::File::create(&path)?);
        self.run(command, &[]).await?;
        let mut text = String::new();
        tokio::fs::File::open(path).await?.take(MAX_OUTPUT_BYTES).read_to_string(&mut text).await?;
        Ok(text)
    }

    async fn run(&self, mut command: Command, input: &[u8]) -> Result<(), ChartError> {
        let mut child = command.spawn()?;
        // It has inherited the master's protection from the OOM killer.
        if let Some(pid) = child.id() {
            let _ = std::fs::write(format!("/proc/{pid}/oom_score_adj"), "1000");
        }
        let ended = async {
            if let Some(mut stdin) = child.stdin.take() {
                // If Helm has ended early, its message says why.
                let _ = stdin.write_all(input).await;
            }
            let (mut stderr, mut tail) = (child.stderr.take().expect("it is piped"), Vec::new());
            while stderr.read_buf(&mut tail).await? > 0 {
                tail.drain(..tail.len().saturating_sub(MAX_MESSAGE_BYTES));
            }
            match child.wait().await? {
                status if status.success() => Ok(()),
                status => Err(ChartError::Helm(format!("{} ({status})", String::from_utf8_lossy(&tail).trim()))),
            }
        };
        let limit = 2 * self.timeout + EXTRA_TIME;
        tokio::select! {
            outcome = ended => outcome,
            () = self.release.stalls(self.api, limit) => Err(ChartError::Timeout(limit.as_secs())),
        }
    }
}

fn limit_itself() -> io::Result<()> {
    for (resource, bytes) in [(Resource::Data, MAX_MEMORY_BYTES), (Resource::Fsize, MAX_FILE_BYTES)] {
        // This fails only if the limit is lower already.
        let _ = setrlimit(resource, Rlimit { current: Some(bytes), maximum: Some(bytes) });
    }
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}
