//! `xebec install`: installs the binary, the service unit and the configuration of a master or node, and starts the service. When it is run
//! again, it changes only what differs.
//!
//! Upstream: `cmd/kubeadm/app/cmd/init.go`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use admin::cluster::ClusterAccess;
use admin::{kubeconfig, poll, status};
use anyhow::{Context, Result, bail, ensure};
use file_util::{atomic_file, text_file};
use flag_sources::config_file;
use machine::data_disk::{DataDisk, Missing};
use machine::service::{self, CONFIG_DIR, LOCAL, OPT, PACKAGED, Service, State, install_file};
use masters::data_dir;
use masters::join_token::Token;
use serde_json::{Map, Value};

use crate::{Role, check};

/// The directories in which packages install image archives.
const IMAGES: [&str; 2] = ["/usr/share/xebec/images", "/opt/xebec/share/xebec/images"];
const TOKEN: &str = "XEBEC_TOKEN=";
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a service that has started is given to pass its health checks.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which the service's state is polled. It is long because each poll starts a process and makes work for PID 1.
const STATE_POLL: Duration = Duration::from_secs(1);
/// The interval at which the causes of a slow start are printed. A usual start finishes sooner, and prints none.
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);

pub struct Options {
    pub role: Role,
    /// Whether to write the files and enable the service without starting it.
    pub no_start: bool,
    /// The entries to write to the configuration file; `None` if the installed file already has them all.
    pub settings: Option<Map<String, Value>>,
    /// The names of the settings that differ from the installed ones. The list is empty at a first installation.
    pub changed_settings: Vec<String>,
    /// Whether the flags for the master's service include `--cluster-reset`. That flag is not allowed in an installed service.
    pub cluster_reset: bool,
    /// Where a master writes a copy of the admin kubeconfig.
    pub kubeconfig_copy: Option<PathBuf>,
}

/// Runs `xebec install`. `preflight` runs the checks that must pass before anything is written.
pub async fn run(args: Options, preflight: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
    let (role, service) = (&args.role, args.role.service);
    refuse_what_cannot_be(&args)?;
    let token = role.token.as_deref();
    Token::from_flag(token).context("--token")?;
    preflight().await.context("nothing was installed (use --skip-checks to continue anyway)")?;
    let program = install_binary(service)?;
    let mut changed = !service.init().pid().is_some_and(|pid| {
        // The kernel adds "(deleted)" once the file was replaced.
        fs::read_link(format!("/proc/{pid}/exe"))
            .is_ok_and(|runs| fs::canonicalize(program).is_ok_and(|file| file == runs))
    });
    let local_storage = role.node.as_ref().and_then(|n| n.kubelet.local_storage_path.as_deref());
    changed |= service.init().install(program, &role.data_dir, local_storage)?;
    if let Some(settings) = &args.settings {
        install_config(service, &config_file::render(service.role, settings))?;
        changed = true;
        if !args.changed_settings.is_empty() {
            println!("These settings have changed: {}.", args.changed_settings.join(", "));
        }
    }
    if token.is_some() {
        set_token(service, token)?;
        // With a token the operator asks for a join, also where data have been.
        if !role.has_begun() {
            atomic_file::remove(&service.data_dir_record())?;
        }
    }
    if role.node.is_some() {
        provide_images(&role.data_dir)?;
    }
    service.init().enable()?;
    println!("{} is installed; its configuration is {}.", service.name(), service.config_file().display());
    if args.no_start {
        return Ok(());
    }
    activate(&args, changed).await
}

/// Starts the service, or restarts it if its files have changed.
async fn activate(args: &Options, changed: bool) -> Result<()> {
    let (role, service) = (&args.role, args.role.service);
    let worked = service.init().state()?.1 == State::Ready;
    if role.pre_shared_token().is_some() {
        if worked && !changed {
            println!(
                "The service is already running, so --token has no effect; `xebec token rotate` changes the cluster's token."
            );
        }
        // A tool that sets up one machine after the other may come to the master later.
        if let Some(url) = role.master.as_deref().filter(|_| !role.has_begun())
            && !check::master_responds(url).await
        {
            service.init().restart()?;
            println!(
                "This machine joins as soon as {url} responds; `xebec status` shows whether it has. The token stays in {}.",
                service.environment_file().display()
            );
            return Ok(());
        }
    }
    if (changed || !worked)
        && let Err(error) = start(service).await
    {
        if worked && args.settings.is_some() {
            fs::rename(service.previous_config_file(), service.config_file())?;
            set_token(service, None)?;
            service.init().restart()?;
            bail!("{error}\nThe previous configuration was restored.");
        }
        return Err(error);
    }
    // It was needed once, and lets others join.
    set_token(service, None)?;
    report_success(args).await
}

async fn report_success(args: &Options) -> Result<()> {
    let cluster = ClusterAccess::at(&args.role.data_dir);
    if args.role.service == Service::SERVER {
        wait_for_own_node(args, &cluster).await?;
    }
    for problem in lasting_problems(&cluster).await {
        println!("Not healthy yet: {problem}");
    }
    match args.role.service {
        Service::SERVER => greet(&cluster, args.kubeconfig_copy.clone())?,
        Service::WITNESS => {
            println!("This witness has joined; `xebec status` on a master shows it.")
        }
        _ => println!("This node has joined; `kubectl get nodes` shows it."),
    }
    Ok(())
}

/// Waits until this machine's health checks pass, and returns the problems that remain after [`HEALTH_TIMEOUT`]. They do not fail the
/// installation, because some last until a later step, such as the installation of a network plugin.
async fn lasting_problems(cluster: &ClusterAccess) -> Vec<String> {
    let mut problems = Vec::new();
    let healthy = poll::until(HEALTH_TIMEOUT, async || {
        problems = status::local_problems(cluster).await;
        ensure!(problems.is_empty());
        Ok(())
    });
    let _ = healthy.await;
    problems
}

fn refuse_what_cannot_be(args: &Options) -> Result<()> {
    let (role, service) = (&args.role, args.role.service);
    ensure!(machine::is_root(), "installing needs root: use sudo");
    ensure!(
        args.no_start || service.init().is_booted(),
        "this machine runs neither systemd nor OpenRC: let its service manager run `xebec {}` with the same flags",
        service.role
    );
    if let Some(other) = Service::configured().find(|other| *other != service) {
        bail!("{} is installed here: remove it first with `xebec uninstall --purge`", other.name());
    }

    ensure!(!args.cluster_reset, "--cluster-reset runs once: use `xebec cluster reset`");
    match DataDisk::new(service, Some(&service.config_file()), &role.data_dir).check() {
        Err(Missing::Data { .. } | Missing::Elsewhere { .. }) if role.token.is_some() && role.master.is_some() => {}
        Err(missing) => bail!("{missing}: {}", missing.fix()),
        Ok(()) => {}
    }
    data_dir::check(&role.data_dir)
}

/// Writes the service's configuration file, and keeps a copy of the previous one for a rollback.
fn install_config(service: Service, text: &str) -> Result<()> {
    fs::create_dir_all(CONFIG_DIR)?;
    if let Ok(previous) = fs::read(service.config_file()) {
        atomic_file::write_private(&service.previous_config_file(), previous)?;
    }
    Ok(atomic_file::write_private(&service.config_file(), text)?)
}

/// Installs this binary unless a package has done so, and returns the path that the service runs.
fn install_binary(service: Service) -> Result<&'static str> {
    let own = std::env::current_exe()?;
    if own == Path::new(PACKAGED) && service.has_packaged_unit() {
        return Ok(PACKAGED);
    }
    let is_local = own == Path::new(LOCAL) || !service::is_read_only(Path::new(LOCAL));
    let program = if is_local { LOCAL } else { OPT };
    install_file(Path::new(program), &fs::read(own)?, 0o755)?;
    Ok(program)
}

/// Sets or removes the token in the service's environment file. Other variables in the file, such as those of a proxy, are kept.
fn set_token(service: Service, token: Option<&str>) -> Result<()> {
    let file = service.environment_file();
    let text = if file.exists() {
        text_file::read(&file).with_context(|| format!("cannot read {}", file.display()))?
    } else {
        String::new()
    };
    let others = text.lines().filter(|line| !line.starts_with(TOKEN));
    let mut text: String = others.flat_map(|line| [line, "\n"]).collect();
    text.extend(token.map(|token| format!("{TOKEN}{}\n", quoted(token.trim()))));
    if text.is_empty() {
        atomic_file::remove(&file)?
    } else {
        atomic_file::write_private(&file, text)?
    }
    Ok(())
}

/// Quotes a value so that both systemd's `EnvironmentFile` and a shell read it correctly.
fn quoted(value: &str) -> String {
    if value.chars().all(|c| c.is_ascii_alphanumeric() || ":._-".contains(c)) {
        return value.to_owned();
    }
    let escaped = ['\\', '"', '$', '`'].iter().fold(value.to_owned(), |text, c| text.replace(*c, &format!("\\{c}")));
    format!("\"{escaped}\"")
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

/// Reports progress during a slow start of the service: it prints what the start is waiting for, each cause only once.
struct Progress {
    cluster: ClusterAccess,
    next: Instant,
    shown: BTreeSet<String>,
}

impl Progress {
    fn new(data_dir: &Path) -> Self {
        Self { cluster: ClusterAccess::at(data_dir), next: Instant::now() + PROGRESS_PERIOD, shown: BTreeSet::new() }
    }

    async fn show(&mut self) {
        if Instant::now() < self.next {
            return;
        }
        self.next = Instant::now() + PROGRESS_PERIOD;
        for problem in status::local_problems(&self.cluster).await {
            if self.shown.insert(problem.clone()) {
                println!("Waiting: {problem}");
            }
        }
    }
}

/// Starts or restarts the service, and waits until it is ready or has exited.
pub async fn start(service: Service) -> Result<()> {
    let (name, init) = (service.name(), service.init());
    let (before, _) = init.state()?;
    println!("Starting {name}.");
    init.restart()?;
    let mut progress = Progress::new(&service.data_dir()?);
    let is_ready = poll::every(STATE_POLL, START_TIMEOUT, async || {
        let (invocation, state) = init.state()?;
        if state == State::Starting {
            progress.show().await;
        }
        ensure!(invocation != before && state != State::Starting);
        Ok(state == State::Ready)
    });
    let what = match is_ready.await {
        Ok(true) => return Ok(()),
        Ok(false) => "has exited",
        Err(_) => "is still starting",
    };
    bail!("{name} {what}. Its log ({}) ends with:\n{}", init.log_hint(), service.log())
}

/// Waits until this master's Node is Ready, if it has one.
async fn wait_for_own_node(args: &Options, cluster: &ClusterAccess) -> Result<()> {
    if args.role.node.is_some() {
        let name = args.role.node_name.clone().map_or_else(machine::node_name, Ok)?;
        let client = cluster.client().await?;
        println!("The API is ready; waiting for the node {name}.");
        let mut progress = Progress::new(&args.role.data_dir);
        poll::until(START_TIMEOUT, async || {
            progress.show().await;
            let nodes = status::nodes(&client).await?;
            let own = nodes.iter().find(|node| node.metadata.name.as_ref() == Some(&name));
            ensure!(
                own.is_some_and(corev1_helpers::is_node_ready),
                "the node {name} is not Ready: `xebec status` shows why"
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Announces that this master is ready, gives root a kubeconfig, and shows how to use kubectl. `copy` is the file of `--write-kubeconfig`.
pub fn greet(cluster: &ClusterAccess, copy: Option<PathBuf>) -> Result<()> {
    println!("This master is ready.\n");
    let is_default = kubeconfig::root::create(&std::path::absolute(cluster.path())?);
    if let Some(file) = copy.or_else(|| (!is_default).then(|| cluster.path())) {
        println!("  export KUBECONFIG={}", file.display());
    }
    println!("  kubectl get nodes");
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn join_token_is_quoted_so_that_both_systemd_and_a_shell_read_it_correctly() {
        for (token, expected) in [
            ("K10ab::c.d-e_f", "K10ab::c.d-e_f"),
            ("two words", r#""two words""#),
            (r#"a"b\c"#, r#""a\"b\\c""#),
            ("$HOME`id`", r#""\$HOME\`id\`""#),
        ] {
            assert_eq!(super::quoted(token), expected);
        }
    }
}
