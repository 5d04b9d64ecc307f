//! `xebec install`: installs the binary, the service unit and the configuration of a master or node, and starts the service. When it is run
//! again, it restarts the service only if that runs another binary or other settings, or must join again. A run that fails is
//! undone (ADR 0166).
//!
//! Upstream: `cmd/kubeadm/app/cmd/init.go`.

mod access;
mod cluster_flags;
mod former_role;
mod ignored;
mod interrupt;
mod node_checks;
mod observe;
mod undo;

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use admin::cluster::{ClusterAccess, SHARED};
use admin::errors::{advice, describe};
use anyhow::{Context, Result, anyhow, bail, ensure};
use file_util::atomic_file;
use flag_sources::config_file;
use machine::data_disk::{DataDisk, Missing};
use machine::service::{self, CONFIG_DIR, LOCAL, OPT, PACKAGED, Service, State, install_file};
use masters::join_token::Token;
use masters::{data_dir, version};
use serde_json::{Map, Value};

use crate::{Role, check, k3s_files};
pub use access::show_access;
use former_role::FormerRole;
use interrupt::say;
pub use observe::start;
use undo::Before;

/// The directories in which packages install image archives.
const IMAGES: [&str; 2] = ["/usr/share/xebec/images", "/opt/xebec/share/xebec/images"];
pub const MASTER_IS_READY: &str = "This master is ready.";
const LOCK: &str = "/run/xebec-install.lock";

pub struct Options {
    pub role: Role,
    /// Whether to write the files and enable the service without starting it.
    pub no_start: bool,
    /// The entries to write to the configuration file; `None` if the installed file already has them all.
    pub settings: Option<Map<String, Value>>,
    /// The names of the settings that differ from the installed ones. The list is empty at a first installation.
    pub changed_settings: Vec<String>,
    /// The flags with which a master founds or joins its cluster, or `None` for another role.
    pub master: Option<masters::Options>,
    /// Whether the flags for the master's service include `--cluster-reset`. That flag is not allowed in an installed service.
    pub cluster_reset: bool,
    /// Whether to copy the files that were written for k3s.
    pub takes_over_k3s_files: bool,
    /// Where a master writes a copy of the admin kubeconfig.
    pub kubeconfig_copy: Option<PathBuf>,
    /// Where a master's API is reached from its own machine.
    pub local_api: Option<SocketAddr>,
}

/// Runs `xebec install`. `preflight` runs the checks that must pass before anything is written.
pub async fn run(args: Options, preflight: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
    let (role, service) = (&args.role, args.role.service);
    ensure!(machine::is_root(), "installing needs root: use sudo");
    let _lock = lock(Path::new(LOCK))?;
    let former = FormerRole::find(&args).await?;
    refuse_what_cannot_be(&args)?;
    Token::from_flag(role.token.as_deref()).context("--token")?;
    ignored::reject_changes(&args)?;
    preflight().await.context("nothing was installed (use --skip-checks to continue anyway)")?;
    reject_downgrade(service)?;
    let program = install_binary(service)?;
    let former = former.as_ref();
    if args.no_start {
        write(&args, former, program).await?;
        println!("It was not started, because of --no-start.");
        return succeed(&args, former);
    }
    let (before, interrupted) = (Before::read(role).await?, interrupt::watch()?);
    let attempt = async {
        let is_unchanged = write(&args, former, program).await?;
        activate(&args, is_unchanged && runs(service, program) && observe::has_current_settings(role).await).await
    };
    let outcome = tokio::select! {
        outcome = Box::pin(attempt) => outcome,
        () = interrupted => Err(anyhow!("interrupted")),
    };
    let Err(error) = outcome else {
        // Version 0.6 has not recorded the copy that it shared.
        if service == Service::SERVER && args.kubeconfig_copy.as_deref() != Some(Path::new(SHARED)) {
            pki::make_private(Path::new(SHARED))?;
        }
        return succeed(&args, former);
    };
    let undone = match former {
        Some(former) => former.undo(role, &before, program).await,
        None => before.restore(role).await.map(str::to_owned),
    };
    let state = undone.unwrap_or_else(|second| format!("Undoing this has failed too: {}", describe(&second)));
    let fix = advice(&error).map_or_else(String::new, |advice| format!("\nfix: {advice}"));
    bail!("{}\n{state}{fix}", describe(&error))
}

fn succeed(args: &Options, former: Option<&FormerRole>) -> Result<()> {
    finish(args.role.service)?;
    former.map_or(Ok(()), FormerRole::forget)?;
    // A master that has started has written the file by now.
    if let Some(api) = args.local_api
        && let Err(error) =
            admin::kubeconfig::root::prepare(&std::path::absolute(ClusterAccess::at(&args.role.data_dir).path())?, api)
    {
        say(format_args!("warning: root has no kubeconfig: {}", describe(&error)));
    }
    Ok(())
}

/// Removes the records of earlier installations of `service`.
fn finish(service: Service) -> Result<()> {
    atomic_file::remove(&service.sources_file())?;
    Ok(atomic_file::remove(&service.unfinished_file())?)
}

/// Returns the file that keeps a second installation from starting, since each would write the settings without those of the other.
fn lock(path: &Path) -> Result<fs::File> {
    let file = fs::File::options().create(true).append(true).mode(0o600).open(path);
    let file = file.with_context(|| format!("cannot open {}", path.display()))?;
    match file.try_lock() {
        Err(fs::TryLockError::WouldBlock) => bail!("nothing was installed: another `xebec install` is running"),
        locked => Ok(locked.map(|()| file)?),
    }
}

/// Writes the service's files, stops the service of a `former` role, and enables the new one. Returns whether the service's definition
/// is unchanged, and it has the token if it still has to join.
async fn write(args: &Options, former: Option<&FormerRole>, program: &str) -> Result<bool> {
    let (role, service) = (&args.role, args.role.service);
    ignored::warn_of_token(args).await;
    let is_new_unit = install_unit(service, program, role)?;
    create_config_dir()?;
    let is_first =
        !service.config_file().exists() && !role.has_begun() && !Service::configured().any(Service::has_joined);
    if is_first || service.unfinished_file().exists() {
        let taken_over = if args.takes_over_k3s_files { k3s_files::CONFIG } else { "" };
        atomic_file::write(&service.unfinished_file(), taken_over, 0o644)?;
    }
    if args.takes_over_k3s_files {
        k3s_files::take_over(role)?;
    }
    if let Some(settings) = &args.settings {
        install_config(service, &config_file::render(service.role, settings))?;
        if !args.changed_settings.is_empty() {
            say(format_args!("These settings have changed: {}.", args.changed_settings.join(", ")));
        }
    }
    if let Some(former) = former {
        former.stop(service)?;
    }
    let has_the_token = role.has_begun() || role.token == service.pending_token();
    if role.token.is_some() {
        service.set_token(role.token.as_deref())?;
        // With a token the operator asks for a join, also where data have been.
        if !role.has_begun() {
            atomic_file::remove(&service.data_dir_record())?;
        }
    }
    if role.node.is_some() {
        provide_images(&role.data_dir)?;
    }
    service.init().enable()?;
    say(format_args!("{} is installed; its configuration is {}.", service.name(), service.config_file().display()));
    Ok(has_the_token && !is_new_unit)
}

/// Writes the definition of `service` for the init system, and returns whether it has changed.
fn install_unit(service: Service, program: &str, role: &Role) -> Result<bool> {
    let local_storage = role.node.as_ref().and_then(|node| node.kubelet.local_storage_path.as_deref());
    service.init().install(program, &role.data_dir, local_storage)
}

/// Returns whether the service's process runs the file `program`.
fn runs(service: Service, program: &str) -> bool {
    // The kernel adds "(deleted)" once the file was replaced.
    let running = service.init().pid().and_then(|pid| fs::read_link(format!("/proc/{pid}/exe")).ok());
    running.is_some() && running == fs::canonicalize(program).ok()
}

/// Starts or restarts the service if that is needed, and reports the outcome. `is_current` tells whether the service's process has the
/// installed binary and settings, and the token if it still has to join.
async fn activate(args: &Options, is_current: bool) -> Result<()> {
    let role = &args.role;
    let service = role.service;
    let worked = service.init().state()?.1 == State::Ready;
    let needs_token = role.token.is_some() && observe::must_join_again(role).await;
    // A tool that sets up one machine after the other may come to the master later.
    if let Some(url) = role.master.as_deref()
        && role.pre_shared_token().is_some()
        && !role.has_begun()
        && !check::master_responds(url).await
    {
        if !is_current {
            service.init().restart()?;
        }
        say(format_args!(
            "This machine joins as soon as {url} responds; `xebec status` shows whether it has. The token stays in {}{}.",
            service.environment_file().display(),
            if service == Service::WITNESS { " until then" } else { "" }
        ));
        return Ok(());
    }
    let former_api = observe::api_url(role).await;
    if !worked || !is_current || needs_token || observe::lacks_node(role).await {
        start(service).await?;
    }
    // The service has read it, and it lets others join.
    service.set_token(None)?;
    say(observe::outcome(role).await?);
    if let Some(api) = args.local_api {
        ignored::warn(args);
        if let Some(warning) = observe::moved_api(role, former_api).await {
            say(format_args!("warning: {warning}"));
        }
        show_access(&ClusterAccess::at(&role.data_dir), args.kubeconfig_copy.clone(), api.ip().is_loopback())?;
    }
    Ok(())
}

fn refuse_what_cannot_be(args: &Options) -> Result<()> {
    let (role, service) = (&args.role, args.role.service);
    ensure!(
        args.no_start || service.init().is_booted(),
        "this machine runs neither systemd nor OpenRC: let its service manager run `xebec {}` with the same flags",
        service.role
    );
    ensure!(!args.cluster_reset, "--cluster-reset runs once: use `xebec cluster reset`");
    if role.node.is_some() && !args.no_start {
        machine::pending_reboot::check()?;
    }
    match DataDisk::new(service, Some(&service.config_file()), &role.data_dir).check() {
        Err(Missing::Data { .. } | Missing::Elsewhere { .. }) if role.token.is_some() && role.master.is_some() => {}
        Err(missing) => bail!("{missing}: {}", missing.fix()),
        Ok(()) => {}
    }
    data_dir::check(&role.data_dir)
}

/// Creates the directory of the configuration files, unless it exists.
pub fn create_config_dir() -> Result<()> {
    if !Path::new(CONFIG_DIR).exists() {
        fs::create_dir_all(CONFIG_DIR)?;
        // Whatever the umask is, users must reach the kubeconfig of --write-kubeconfig-mode.
        fs::set_permissions(CONFIG_DIR, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Writes the service's configuration file, and keeps a copy of the previous one for a rollback.
fn install_config(service: Service, text: &str) -> Result<()> {
    if let Ok(previous) = fs::read(service.config_file()) {
        atomic_file::write_private(&service.previous_config_file(), previous)?;
    }
    Ok(atomic_file::write_private(&service.config_file(), text)?)
}

/// Installs this binary unless a package has done so, and returns the path that the service runs.
fn install_binary(service: Service) -> Result<&'static str> {
    let own = std::env::current_exe()?;
    if own == Path::new(PACKAGED) && service.has_packaged_unit() {
        // It comes first on the PATH, where a script would install it again.
        let local = Path::new(LOCAL);
        let is_own_file = local.canonicalize().is_ok_and(|real| real != own) && !local.is_symlink();
        if is_own_file && !service::is_read_only(local) && version_of(LOCAL).is_some_and(|its| its <= version::own()) {
            atomic_file::remove(local)?;
            // A unit's drop-in or a cron job may still name that path.
            std::os::unix::fs::symlink(PACKAGED, local)?;
            println!("{LOCAL} hid the package's binary, and is now a link to it.");
        }
        return Ok(PACKAGED);
    }
    let is_local = own == Path::new(LOCAL) || !service::is_read_only(Path::new(LOCAL));
    let program = if is_local { LOCAL } else { OPT };
    install_file(Path::new(program), &fs::read(own)?, 0o755)?;
    Ok(program)
}

/// Fails if the service runs a later version than this one. A stopped service is no obstacle, because that is the way back by hand.
fn reject_downgrade(service: Service) -> Result<()> {
    let running = service.init().pid().and_then(|pid| version_of(&format!("/proc/{pid}/exe")));
    match running.filter(|running| *running > version::own()) {
        Some(running) => bail!(
            "nothing was installed: the service runs Xebec {running}, and this binary is {}; use the service's binary, or go back with \
             `xebec upgrade --rollback`, or by hand after `{}`",
            version::own(),
            service.init().command("stop")
        ),
        None => Ok(()),
    }
}

fn version_of(program: &str) -> Option<version::Version> {
    machine::output(program, &["--version"]).ok()?.split_whitespace().nth(1)?.parse().ok()
}

fn provide_images(data_dir: &Path) -> Result<()> {
    let images = data_dir.join("agent/images");
    atomic_file::private_folder(&images)?;
    for archive in IMAGES.into_iter().flat_map(fs::read_dir).flatten().flatten() {
        let link = images.join(archive.file_name());
        if link.symlink_metadata().is_err() {
            std::os::unix::fs::symlink(archive.path(), link)?;
        }
    }
    Ok(())
}
