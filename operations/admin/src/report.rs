//! `xebec report`: writes one text file for a bug report. If a part cannot be read, the file notes that, and the other parts are still
//! written.

mod machine;

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use ui::{KnownSecrets, Rows, Sources};

use crate::cluster::{ClusterAccess, Connection};
use crate::status;
use crate::status::Status;

/// A section of the report: its title and its text.
type Section = (String, String);

pub struct Options {
    pub cluster: ClusterAccess,
    /// The namespace to report on; `None` means all namespaces that the caller may see.
    pub namespace: Option<String>,
    /// The file to which the diagnostic report is written. `-` means standard output. With `None`, the file's name is generated from the
    /// current time.
    pub file: Option<PathBuf>,
    /// Additional log files, whose last lines are included in the report.
    pub log_files: Vec<PathBuf>,
    /// Whether to include the last log lines of failing containers.
    pub pod_logs: bool,
}

pub async fn run(args: Options) -> Result<()> {
    let now = Timestamp::now().strftime("%Y-%m-%dT%H%M%SZ");
    let mut text = format!("Xebec {}, report of {now}\n", masters::version::own());
    for (title, body) in sections(&args).await? {
        text += &format!("\n== {title}\n{}\n", body.trim_end());
    }
    // Users' text must not steer the terminal of whoever reads it.
    text.retain(|c| !c.is_control() || c == '\n' || c == '\t');
    let text = ui::redact(&text);
    let file = args.file.unwrap_or_else(|| format!("xebec-report-{now}.txt").into());
    if file == Path::new("-") {
        print!("{text}");
        return Ok(());
    }
    let created = File::options().write(true).create_new(true).mode(0o600).open(&file);
    created
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .with_context(|| format!("cannot create {}", file.display()))?;
    println!(
        "Wrote {}. It has the names and addresses of your machines and workloads, and a log may quote a secret that was not recognized: read it before you share it.",
        file.display()
    );
    Ok(())
}

fn section(title: impl ToString, text: Result<String>) -> Section {
    (title.to_string(), text.unwrap_or_else(|error| format!("not available: {}", crate::errors::describe(&error))))
}

async fn sections(args: &Options) -> Result<Vec<Section>> {
    let data_dir = args.cluster.data_dir();
    let mut logs = Vec::from(machine::logs(&data_dir).await);
    for file in &args.log_files {
        let log = machine::tail(file).with_context(|| format!("--log-file: cannot read {}", file.display()))?;
        logs.push((file.display().to_string(), log));
    }
    let (status, cluster) = tokio::join!(Status::gather(&args.cluster), read_cluster(args));
    let mut secrets = machine::credentials(&data_dir);
    if let Ok((sources, rows)) = &cluster {
        secrets.extend(sources.confidential_values().await);
        if args.pod_logs {
            logs.extend(ui::pod_logs(sources, rows).await);
        }
    }
    let secrets = KnownSecrets::new(secrets);
    let mut sections = vec![section("xebec status", status.map(|(status, _)| secrets.remove_from(&status.text())))];
    match cluster {
        Ok((_, rows)) => sections.extend(ui::sections(&rows, &secrets)),
        Err(error) => sections.push(section("Cluster", Err(error))),
    }
    sections.extend(machine::state(&data_dir).await);
    sections.extend(logs.into_iter().map(|(title, log)| (title, secrets.remove_from(&log))));
    Ok(sections)
}

async fn read_cluster(args: &Options) -> Result<(Sources, Rows)> {
    let connection = Connection::open(&args.cluster).await?;
    let sources = Sources::new(connection.client.clone(), args.namespace.clone()).await;
    sources.set("masters", status::rows(&args.cluster, &connection, sources.namespace()).await);
    let rows = sources.read().await;
    Ok((sources, rows))
}
