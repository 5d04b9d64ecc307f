//! `xebec snapshot`: saves, inspects and restores backups.

mod latest;
mod list;
mod moment;
mod of_master;

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use futures::TryStreamExt;
use machine::service::Service;
use masters::{backups, copy};
use raft_store::{RestoreOptions, SnapshotStatus};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::auth_client::AuthClient;
use xebec_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use super::etcd_client;
use super::local_master::LocalMaster;
use crate::cli::snapshot::{
    ClientTlsArgs, FileStatusArgs, RestoreArgs, SaveArgs, SnapshotArgs, SnapshotCommand, WriteOut,
};
pub(super) use latest::find as find_in_bucket;
pub(super) use moment::restore_moment;
pub(super) use of_master::save_local;

/// Where `xebec store` listens by default.
const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
/// The revision bump that etcd's documentation suggests for a restore under Kubernetes.
const KUBERNETES_BUMP: u64 = 1_000_000_000;

pub async fn run(args: SnapshotArgs) -> Result<()> {
    match args.command {
        SnapshotCommand::Save(args) => save(*args, |file| println!("{}", file.display())).await,
        SnapshotCommand::List(args) => list::run(*args).await,
        SnapshotCommand::Status(args) => {
            let status = backups::status(&args.file)?;
            if matches!(args.write_out, WriteOut::Simple) && std::io::stdout().is_terminal() {
                eprintln!("hash, revision, total keys, total size");
            }
            // Whoever reads it may have gone.
            let _ = writeln!(std::io::stdout().lock(), "{}", show(&args, status));
            Ok(())
        }
        SnapshotCommand::Restore(args) => restore(*args).await,
    }
}

/// Saves and uploads a snapshot of the master in `data_dir`, as `xebec snapshot save` does.
pub(super) async fn save_on_demand(data_dir: &Path) -> Result<()> {
    let line = vec!["xebec".into(), "snapshot".into(), "save".into(), "--data-dir".into(), data_dir.into()];
    match crate::cli::parse_flags(line, [])?.command {
        crate::cli::Command::Snapshot(SnapshotArgs { command: SnapshotCommand::Save(args) }) => {
            save(*args, |_| ()).await
        }
        _ => unreachable!("the line names that command"),
    }
}

/// Saves a snapshot. `name_file` gets its path if the flags have named none.
async fn save(given: SaveArgs, name_file: fn(&Path)) -> Result<()> {
    let args = of_master::fill_in(given.clone()).await?;
    let file = args.file.as_deref().context("specify the FILE to save to")?;
    let url = args.endpoints.as_deref().unwrap_or(DEFAULT_ENDPOINT);
    let user = args.user.as_deref().filter(|user| !user.is_empty());
    let login = user.map(|user| etcd_client::login(user, args.password.as_deref())).transpose()?;
    let status = download(url, &args.tls, login, file).await?;
    eprintln!("Snapshot saved at {}: revision {}, {}", file.display(), status.revision, human(status.total_size));
    if given.file.is_none() {
        name_file(file);
    }
    if (given.file.is_none() || given.s3.is_given())
        && let master = LocalMaster::find(given.data_dir.as_deref())?
        && let Some(bucket) = master.bucket(&given.s3)?
    {
        if copy::is_test_copy(&master.server()) || (copy::is_copy(&master.server()) && !given.s3.names_storage()) {
            eprintln!("warning: {}", copy::NO_UPLOAD);
            return Ok(());
        }
        bucket.upload(file).await?;
        eprintln!("Uploaded to {bucket}");
    }
    Ok(())
}

async fn download(
    url: &str,
    tls: &ClientTlsArgs,
    login: Option<pb::AuthenticateRequest>,
    file: &Path,
) -> Result<SnapshotStatus> {
    let channel = etcd_client::connect(url, tls).await?;
    let mut request = tonic::Request::new(pb::SnapshotRequest {});
    if let Some(login) = login {
        match AuthClient::new(channel.clone()).authenticate(login).await {
            // As etcdctl does.
            Err(status) if status.message().ends_with("authentication is not enabled") => {}
            response => {
                let token = response.context("--user")?.into_inner().token;
                request.metadata_mut().insert("token", token.parse()?);
            }
        }
    }
    let response = MaintenanceClient::new(channel).snapshot(request).await;
    let stream = response.context("the snapshot request failed")?.into_inner();
    backups::save(file, stream.map_ok(|part| part.blob).err_into()).await
}

fn show(args: &FileStatusArgs, status: SnapshotStatus) -> String {
    let SnapshotStatus { hash, revision, total_key, total_size, .. } = status;
    match args.write_out {
        WriteOut::Simple => format!("{hash:x}, {revision}, {total_key}, {}", human(total_size)),
        WriteOut::Json => serde_json::json!({
            "hash": hash,
            "revision": revision,
            "totalKey": total_key,
            "totalSize": total_size,
        })
        .to_string(),
        WriteOut::Fields => {
            format!("\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_key}\n\"Size\" : {total_size}")
        }
        WriteOut::Table => table([
            ("HASH", format!("{hash:x}")),
            ("REVISION", revision.to_string()),
            ("TOTAL KEYS", total_key.to_string()),
            ("TOTAL SIZE", human(total_size)),
        ]),
    }
}

/// Renders a one-row table as etcd's tools do, with centred titles and right-aligned numbers.
fn table(columns: [(&str, String); 4]) -> String {
    let (mut line, mut titles, mut row) = ("+".to_owned(), "|".to_owned(), "|".to_owned());
    for (title, value) in columns {
        let width = title.len().max(value.len());
        line += &format!("{:-<1$}+", "", width + 2);
        titles += &format!(" {title:^width$} |");
        row += &if value.bytes().all(|byte| byte.is_ascii_digit()) {
            format!(" {value:>width$} |")
        } else {
            format!(" {value:<width$} |")
        };
    }
    format!("{line}\n{titles}\n{line}\n{row}\n{line}")
}

/// Formats a size as etcdutl does: in units that are powers of 1000, with one decimal place for values below 10, such as `1.5 MB`.
fn human(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    if unit > 0 && value < 10.0 { format!("{value:.1} {}", UNITS[unit]) } else { format!("{value:.0} {}", UNITS[unit]) }
}

async fn restore(args: RestoreArgs) -> Result<()> {
    let options = restore_options(args.clone())?;
    let data_dir = options.data_dir.clone();
    if args.wal_dir.as_ref().is_some_and(|path| !path.is_empty()) {
        eprintln!("warning: --wal-dir has no effect: the Raft log is in {}", data_dir.display());
    }
    if let Some(target) = args.moment.to_time {
        let archive = LocalMaster::find(None)?.archive(args.moment.continuous_backup_dir, &args.s3)?;
        let download = data_dir.with_extension("downloaded.snapshot");
        restore_moment(archive, target, &download, move |moment| Ok(moment.restore(&options)?)).await?;
        eprintln!("Restored it to {}", data_dir.display());
    } else {
        ensure!(
            !args.s3.is_given(),
            "the --etcd-s3 flags need --to-time; `xebec cluster restore` restores a snapshot from a bucket"
        );
        let file = args.file.context("specify a FILE, or --to-time")?;
        let name = file.display().to_string();
        tokio::task::spawn_blocking(move || backups::restore(&file, &options)).await??;
        eprintln!("Restored {name} to {}", data_dir.display());
    }
    if args.data_dir.is_none() && Service::SERVER.config_file().exists() {
        eprintln!("The installed master is unchanged: `xebec cluster restore` restores that.");
    }
    Ok(())
}

fn restore_options(mut args: RestoreArgs) -> Result<RestoreOptions> {
    let data_dir = args.data_dir.clone().unwrap_or_else(|| format!("{}.etcd", args.name).into());
    ensure!(
        !data_dir.join("server").is_dir(),
        "{} is the data directory of a master: restore it with `xebec cluster restore`",
        data_dir.display()
    );
    let initial_cluster = parse_cluster(&args.initial_cluster)?;
    // One master raises the revision when it starts. Several must agree on it, which they do by their flags alone.
    if data_dir.ends_with("server/store") && initial_cluster.len() > 1 && !args.mark_compacted {
        (args.bump_revision, args.mark_compacted) = (KUBERNETES_BUMP, true);
        // A member that an older version restored has another state, and must be of another cluster.
        args.initial_cluster_token += "+raised";
    }
    Ok(RestoreOptions {
        data_dir,
        name: args.name,
        initial_cluster,
        initial_cluster_token: args.initial_cluster_token,
        initial_advertise_peer_urls: args.initial_advertise_peer_urls,
        skip_hash_check: args.skip_hash_check,
        bump_revision: i64::try_from(args.bump_revision).context("--bump-revision")?,
        mark_compacted: args.mark_compacted,
    })
}

/// Parses an initial cluster of the form `NAME=URL,NAME=URL`. A name may appear several times.
fn parse_cluster(text: &str) -> Result<BTreeMap<String, Vec<String>>> {
    let mut members = BTreeMap::<String, Vec<String>>::new();
    for part in text.split(',') {
        match part.split_once('=') {
            Some((name, url)) if !name.is_empty() && url.contains("://") => {
                members.entry(name.to_owned()).or_default().push(url.to_owned());
            }
            _ => bail!("--initial-cluster: {part:?} is not of the form NAME=URL"),
        }
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_cluster_flag_parsing_and_byte_size_formatting_both_match_etcdutl() {
        let parsed = parse_cluster("a=http://x:1,b=http://y:1,a=http://x:2").expect("it is valid");
        assert_eq!(parsed["a"], ["http://x:1", "http://x:2"]);
        assert_eq!(parsed["b"], ["http://y:1"]);
        assert!(parse_cluster("http://x:1").is_err());
        for (bytes, expect) in [(999, "999 B"), (25_000, "25 kB"), (1_500_000, "1.5 MB")] {
            assert_eq!(human(bytes), expect);
        }
    }

    #[test]
    fn snapshot_status_is_printed_as_etcdutl_prints_it() {
        let status = SnapshotStatus {
            hash: 0x07ef_846e,
            revision: 485_261,
            total_key: 11_642,
            total_size: 94_000_000,
            cluster_id: 1,
        };
        let check = |write_out, expect: &str| {
            let file = "backup".into();
            assert_eq!(show(&FileStatusArgs { file, write_out }, status), expect);
        };
        check(WriteOut::Simple, "7ef846e, 485261, 11642, 94 MB");
        check(WriteOut::Json, r#"{"hash":133137518,"revision":485261,"totalKey":11642,"totalSize":94000000}"#);
        check(
            WriteOut::Table,
            "+---------+----------+------------+------------+\n\
             |  HASH   | REVISION | TOTAL KEYS | TOTAL SIZE |\n\
             +---------+----------+------------+------------+\n\
             | 7ef846e |   485261 |      11642 | 94 MB      |\n\
             +---------+----------+------------+------------+",
        );
    }
}
