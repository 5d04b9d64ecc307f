//! `xebec install`: binary, unit and configuration of a master or node, and its start. Run again, it changes only what differs.
//!
//! Upstream: `cmd/kubeadm/app/cmd/init.go`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{check, status};
use crate::cli::install::{InstallArgs, Role};
use crate::cli::{ClusterArgs, ServerArgs};
use crate::data_disk::{DataDisk, Missing, VOLUMES};
use crate::join_token::Token;
use crate::service::{self, CONFIG_DIR, LOCAL, PACKAGED, Service};
use crate::{config_file, data_dir, machine, poll};

/// Image archives that packages bring.
const IMAGES: &str = "/usr/share/xebec/images";
const TOKEN: &str = "XEBEC_TOKEN=";
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Each poll is a process, and work for PID 1.
const SYSTEMD_POLL: Duration = Duration::from_secs(1);

pub async fn run(args: InstallArgs) -> Result<()> {
    let (role, service) = (&args.role, args.role.service());
    refuse_what_cannot_be(&args)?;
    let token = role.token();
    Token::from_flag(token).context("--token")?;
    if !args.no_start && !args.skip_checks {
        check::report(role, false)
            .await
            .context("nothing was installed (use --skip-checks to continue anyway)")?;
    }
    let program = install_binary(service)?;
    let mut changed = !service.pid().is_some_and(|pid| {
        // The kernel adds "(deleted)" once the file was replaced.
        fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|runs| runs == Path::new(program))
    });
    changed |= install_unit(service, program)?;
    let local_storage = role
        .node()
        .and_then(|n| n.kubelet.local_storage_path.as_deref());
    install_file(
        &service.mounts_file(),
        mounts(role.data_dir(), local_storage)?.as_bytes(),
        0o644,
    )?;
    if let Some(settings) = &args.settings {
        install_config(service, &config_file::render(service.role, settings))?;
        changed = true;
    }
    if token.is_some() {
        set_token(service, token)?;
        // With a token the operator asks for a join, also where data have been.
        if !role.has_begun() {
            atomic_file::remove(&service.data_dir_record())?;
        }
    }
    if role.node().is_some() {
        provide_images(role.data_dir())?;
    }
    service::reload()?;
    service.control(&["enable"])?;
    println!(
        "{} is installed; its configuration is {}.",
        service.name(),
        service.config_file().display()
    );
    if args.no_start {
        return Ok(());
    }
    let worked = service.property("ActiveState")? == "active";
    if (changed || !worked)
        && let Err(error) = start(service).await
    {
        if worked && args.settings.is_some() {
            fs::rename(service.previous_config_file(), service.config_file())?;
            set_token(service, None)?;
            service.control(&["restart", "--no-block"])?;
            bail!("{error}\nThe previous configuration was restored.");
        }
        return Err(error);
    }
    // It was needed once, and lets others join.
    set_token(service, None)?;
    report_success(role).await
}

async fn report_success(role: &Role) -> Result<()> {
    match role {
        Role::Server(args) => greet(args).await,
        Role::Witness(_) => {
            println!("This witness has joined; `xebec status` on a master shows it.");
            Ok(())
        }
        Role::Agent(_) => {
            println!("This node has joined; `kubectl get nodes` shows it.");
            Ok(())
        }
    }
}

fn refuse_what_cannot_be(args: &InstallArgs) -> Result<()> {
    let (role, service) = (&args.role, args.role.service());
    ensure!(machine::is_root(), "installing needs root: use sudo");
    ensure!(
        args.no_start || service::systemd_runs(),
        "this machine does not run systemd: let its service manager run `xebec {}` with the same flags",
        service.role
    );
    if let Some(other) = Service::configured().find(|other| *other != service) {
        bail!(
            "{} is installed here: remove it first with `xebec uninstall --purge`",
            other.name()
        );
    }
    if let Role::Server(server) = role {
        ensure!(
            !server.cluster_reset,
            "--cluster-reset runs once: use `xebec cluster reset`"
        );
    }
    match DataDisk::new(service, Some(&service.config_file()), role.data_dir()).check() {
        Err(Missing::Data { .. }) if role.token().is_some() && role.master().is_some() => {}
        Err(missing) => bail!("{missing}: {}", missing.fix()),
        Ok(()) => {}
    }
    data_dir::check(role.data_dir())
}

/// A drop-in that makes the service wait for the disks of its data. systemd does not follow links there.
fn mounts(data_dir: &Path, local_storage: Option<&Path>) -> Result<String> {
    let data_dir = std::path::absolute(data_dir)?;
    let parts = ["server/store", VOLUMES].map(|part| data_dir.join(part));
    let resolved = parts
        .iter()
        .chain([&data_dir])
        .filter_map(|path| path.canonicalize().ok());
    let mut paths: BTreeSet<_> = resolved.collect();
    // What is below the data directory is named whether it exists yet or not.
    paths.extend(parts);
    paths.insert(data_dir);
    paths.extend(local_storage.map(Path::to_owned));
    let mut text = "# Written by `xebec install`.\n[Unit]\n".to_owned();
    // systemd takes only normalized paths.
    for path in paths
        .iter()
        .filter(|path| !path.iter().any(|part| part == ".."))
    {
        let path = path.display().to_string();
        let quoted = path
            .replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('%', "%%");
        text += &format!("RequiresMountsFor=\"{quoted}\"\n");
    }
    Ok(text)
}

/// Keeps the one before it, to go back to.
fn install_config(service: Service, text: &str) -> Result<()> {
    fs::create_dir_all(CONFIG_DIR)?;
    if let Ok(previous) = fs::read(service.config_file()) {
        atomic_file::write_private(&service.previous_config_file(), previous)?;
    }
    Ok(atomic_file::write_private(&service.config_file(), text)?)
}

/// The path that the service runs.
fn install_binary(service: Service) -> Result<&'static str> {
    let own = std::env::current_exe()?;
    if own == Path::new(PACKAGED) && service.has_packaged_unit() {
        return Ok(PACKAGED);
    }
    install_file(Path::new(LOCAL), &fs::read(own)?, 0o755)?;
    Ok(LOCAL)
}

/// Whether the unit has changed.
fn install_unit(service: Service, program: &str) -> Result<bool> {
    let file = service.unit_file();
    if program == LOCAL {
        return install_file(&file, service.unit.as_bytes(), 0o644);
    }
    // One from before the package would hide the package's.
    let is_stale = fs::read_to_string(&file).is_ok_and(|unit| unit.contains(LOCAL));
    if is_stale {
        service.control(&["disable"])?;
        atomic_file::remove(&file)?;
    }
    Ok(is_stale)
}

/// Writes a file if it differs; whether it did.
fn install_file(file: &Path, content: &[u8], mode: u32) -> Result<bool> {
    if fs::read(file).is_ok_and(|there| there == content) {
        return Ok(false);
    }
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    atomic_file::write(file, content, mode)?;
    Ok(true)
}

/// Other variables of the file stay, such as those of a proxy.
fn set_token(service: Service, token: Option<&str>) -> Result<()> {
    let file = service.environment_file();
    let text = match file.exists() {
        true => {
            text_file::read(&file).with_context(|| format!("cannot read {}", file.display()))?
        }
        false => String::new(),
    };
    let others = text.lines().filter(|line| !line.starts_with(TOKEN));
    let mut text: String = others.flat_map(|line| [line, "\n"]).collect();
    text.extend(token.map(|token| format!("{TOKEN}{}\n", quoted(token.trim()))));
    match text.is_empty() {
        true => atomic_file::remove(&file)?,
        false => atomic_file::write_private(&file, text)?,
    }
    Ok(())
}

/// A value as both systemd's `EnvironmentFile` and a shell read it.
fn quoted(value: &str) -> String {
    if value
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || ":._-".contains(c))
    {
        return value.to_owned();
    }
    let escaped = ['\\', '"', '$', '`']
        .iter()
        .fold(value.to_owned(), |text, c| {
            text.replace(*c, &format!("\\{c}"))
        });
    format!("\"{escaped}\"")
}

fn provide_images(data_dir: &Path) -> Result<()> {
    let images = data_dir.join("agent/images");
    atomic_file::private_folder(&images)?;
    for archive in fs::read_dir(IMAGES).into_iter().flatten().flatten() {
        let link = images.join(archive.file_name());
        if link.symlink_metadata().is_err() {
            std::os::unix::fs::symlink(archive.path(), link)?;
        }
    }
    Ok(())
}

/// Starts the service again, and waits until it is ready or has ended.
pub(super) async fn start(service: Service) -> Result<()> {
    let (name, before) = (service.name(), service.property("InvocationID")?);
    println!("Starting {name}.");
    service.control(&["restart", "--no-block"])?;
    let is_ready = poll::every(SYSTEMD_POLL, START_TIMEOUT, async || {
        let [invocation, state] = service.properties(["InvocationID", "SubState"])?;
        ensure!(invocation != before);
        match state.as_str() {
            "running" => Ok(true),
            "auto-restart" | "failed" | "dead" => Ok(false),
            state => bail!("{state}"),
        }
    });
    let what = match is_ready.await {
        Ok(true) => return Ok(()),
        Ok(false) => "has exited",
        Err(_) => "is still starting",
    };
    bail!(
        "{name} {what}. Its log (journalctl -u {name}) ends with:\n{}",
        service.log()
    )
}

async fn greet(args: &ServerArgs) -> Result<()> {
    let cluster = ClusterArgs::at(&args.data_dir);
    if !args.disable_agent {
        let name = args.node_name.clone().map_or_else(machine::node_name, Ok)?;
        let client = cluster.client().await?;
        poll::until(START_TIMEOUT, async || {
            let nodes = status::nodes(&client).await?;
            let own = nodes
                .iter()
                .find(|node| node.metadata.name.as_ref() == Some(&name));
            ensure!(
                own.is_some_and(status::is_ready),
                "the node {name} is not Ready: `xebec status` shows why"
            );
            Ok(())
        })
        .await?;
    }
    println!(
        "This master is ready.\n\n  export KUBECONFIG={}\n  kubectl get nodes",
        args.kubeconfig
            .file()
            .map_or_else(|| cluster.path(), |copy| copy.path)
            .display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_service_waits_for_the_disks_behind_links() {
        let root = tempfile::tempdir().unwrap();
        let (data, disk) = (root.path().join("100% data"), root.path().join("disk"));
        std::fs::create_dir_all(data.join("agent")).unwrap();
        std::fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, data.join("agent/storage")).unwrap();
        let text = super::mounts(&data, Some(&root.path().join("volumes"))).unwrap();
        for path in ["100%% data", "100%% data/server/store", "disk", "volumes"] {
            let line = format!("RequiresMountsFor=\"{}/{path}\"\n", root.path().display());
            assert!(text.contains(&line), "{text}");
        }
    }
}
