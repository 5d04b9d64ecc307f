//! `xebec report`: one text file for a bug report. A part that cannot be read says so, and the rest is written.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use tokio::process::Command;
use ui::Sources;

use super::status;
use crate::cli::ClusterArgs;
use crate::cli::ui::ReportArgs;
use crate::config_file;
use crate::service::Service;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Of the end of each log file.
const LOG_BYTES: u64 = 256 << 10;
const JOURNAL: [&str; 4] = [
    "--identifier=xebec",
    "--lines=2000",
    "--output=short-iso",
    "--no-pager",
];

/// A title and a text.
type Section = (String, String);

pub async fn run(args: ReportArgs) -> Result<()> {
    let cluster = args.scope.cluster.clone().or_default_kubeconfig();
    let now = Timestamp::now().strftime("%Y-%m-%dT%H%M%SZ");
    let (status, objects) = tokio::join!(status_output(&cluster), of_cluster(&args, &cluster));
    let mut sections = vec![section("xebec status", status)];
    sections.extend(objects.unwrap_or_else(|error| vec![section("Cluster", Err(error))]));
    sections.extend(of_machine(&cluster.data_dir).await);
    for file in &args.log_file {
        let log =
            tail(file).with_context(|| format!("--log-file: cannot read {}", file.display()))?;
        sections.push((file.display().to_string(), log));
    }
    let mut text = format!("Xebec {}, report of {now}\n", crate::version::own());
    for (title, body) in sections {
        text += &format!("\n== {title}\n{}\n", body.trim_end());
    }
    // Users' text must not steer the terminal of whoever reads it.
    text.retain(|c| !c.is_control() || c == '\n' || c == '\t');
    let token = std::fs::read_to_string(cluster.data_dir.join("server/token"));
    let text = ui::redact(&text, token.ok().as_slice());
    let file = args
        .file
        .unwrap_or_else(|| format!("xebec-report-{now}.txt").into());
    if file == Path::new("-") {
        return Ok(io::stdout().write_all(text.as_bytes())?);
    }
    let created = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&file);
    created
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .with_context(|| format!("cannot create {}", file.display()))?;
    println!(
        "Wrote {}. It has the names and addresses of your machines and workloads: read it before you share it.",
        file.display()
    );
    Ok(())
}

fn section(title: impl ToString, text: Result<String>) -> Section {
    (
        title.to_string(),
        text.unwrap_or_else(|error| format!("not available: {error:#}")),
    )
}

async fn status_output(cluster: &ClusterArgs) -> Result<String> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(["status", "--data-dir"])
        .arg(&cluster.data_dir);
    output(command.envs(cluster.kubeconfig.iter().map(|file| ("KUBECONFIG", file)))).await
}

async fn of_cluster(args: &ReportArgs, cluster: &ClusterArgs) -> Result<Vec<Section>> {
    let client = cluster.client().await?;
    let sources = Sources::new(client.clone(), args.scope.namespace.clone()).await;
    sources.set(
        "masters",
        status::rows(cluster, &client, sources.namespace()).await,
    );
    let rows = sources.read().await;
    let mut sections = ui::sections(&rows);
    if args.pod_logs {
        sections.extend(ui::pod_logs(&sources, &rows).await);
    }
    Ok(sections)
}

async fn of_machine(data_dir: &Path) -> Vec<Section> {
    let mut sections = vec![
        section("Kernel", output(Command::new("uname").arg("-a")).await),
        section(
            "Disk",
            output(Command::new("df").arg("-h").arg(data_dir)).await,
        ),
    ];
    for file in Service::configured().map(Service::config_file) {
        sections.push(section(file.display(), configuration(&file)));
    }
    sections.push(section(
        "Journal",
        output(Command::new("journalctl").args(JOURNAL)).await,
    ));
    sections.push(section(
        "containerd's log",
        tail(&data_dir.join("agent/containerd/containerd.log")),
    ));
    sections
}

/// As JSON: without comments, and with each value in quotes beside its name, where redaction finds all of it.
fn configuration(file: &Path) -> Result<String> {
    let entries = config_file::scalars_as_text(&text_file::read(file)?);
    // The parser's error quotes the file.
    Ok(format!(
        "{:#}",
        entries.ok().context("it is not valid YAML")?
    ))
}

/// All that it prints, whatever its exit status.
async fn output(command: &mut Command) -> Result<String> {
    let output =
        tokio::time::timeout(COMMAND_TIMEOUT, command.kill_on_drop(true).output()).await??;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Whole lines only: half of a credential would not be recognized.
fn tail(path: &Path) -> Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let start = file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(LOG_BYTES),
    ))?;
    file.take(LOG_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes)
        .split_inclusive('\n')
        .skip(usize::from(start > 0))
        .collect())
}
