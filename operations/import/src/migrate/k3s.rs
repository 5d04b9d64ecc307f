//! Builds the migration plan for a machine that runs k3s, from k3s' environment variables, configuration files and command line, and from
//! the files that k3s reads by default.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use flag_sources::Flags;
use flag_sources::config_file::Configuration;
use flag_sources::k3s::{Role, long_name};
use machine::service::Service;

use super::OwnFlags;
use super::plan::{Part, Plan, REGISTRIES, names_in, read};
use super::settings::split_flag;
use super::unit::{Unit, flags};
use crate::K3S_SYSCTLS;

const SOURCE: &str = "k3s' settings";
const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
const DATA_DIR: &str = "/var/lib/rancher/k3s";
const NODE_ID: &str = "/etc/rancher/node/id";
const CREDENTIAL_PROVIDERS: &str = "/var/lib/rancher/credentialprovider";
/// The names of the manifests that k3s writes itself. They are not copied as add-ons, because their objects are imported, and a copied
/// manifest would recreate those objects after the old add-on has been removed.
const PACKAGED: [&str; 8] =
    ["ccm", "coredns", "gateway-api-crd", "local-storage", "metrics-server", "rolebindings", "runtimes", "traefik"];
/// The names of the files that k3s itself generates in the kubelet's drop-in configuration directory.
const GENERATED: [&str; 2] = ["00-k3s-defaults.conf", "10-cli-config.conf"];

/// The names and values of k3s' settings, ordered from the lowest-priority source to the highest.
struct Settings(Vec<(String, String)>);

impl Settings {
    fn read(unit: &Unit, command: &Flags) -> Result<Self> {
        let variables = unit.environment.iter().filter(|(name, value)| name.starts_with("K3S_") && !value.is_empty());
        let variables = Vec::from_iter(variables.filter_map(|(name, value)| {
            let name = if name == "K3S_DATA_DIR" { "data-dir" } else { long_name(name)? };
            Some((name.to_owned(), value.clone()))
        }));
        let mut line = flags(&unit.command);
        for (name, _) in &mut line {
            if let Some(long) = long_name(&format!("-{name}")) {
                *name = long.to_owned();
            }
        }
        let file = PathBuf::from(Self([&*variables, &*line].concat()).last("config").unwrap_or(CONFIG));
        let (configuration, mut written) = (Configuration::WithDropIns(&file), Vec::new());
        if configuration.files()?.iter().all(|file| file.exists()) {
            written.extend(configuration.flags(command)?.into_iter().flat_map(|(_, words)| flags(&words)));
        }
        Ok(Self([variables, written, line].concat()))
    }

    fn all<'a>(&'a self, name: &'a str) -> impl DoubleEndedIterator<Item = &'a str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn last<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.all(name).next_back()
    }

    fn disables(&self, component: &str) -> bool {
        self.all("disable").flat_map(|list| list.split(',')).any(|name| name.trim() == component)
    }
}

pub fn plan(unit: &Unit, part: Part, own: OwnFlags) -> Result<Plan> {
    let role = unit.command.iter().find(|word| *word == "server" || *word == "agent");
    let role = role.with_context(|| format!("{} runs neither `k3s server` nor `k3s agent`", unit.file.display()))?;
    let mut plan = Plan::new(part, unit, role == "server", own);
    let command = plan.role();
    let settings = Settings::read(unit, &command.flags)?;
    let data_dir = Path::new("/").join(settings.last("data-dir").unwrap_or(DATA_DIR));
    add_implied(&mut plan, &settings);
    add_given(&mut plan, &settings, &command)?;
    add_kubelet(&mut plan, &settings, &data_dir.join("agent"))?;
    plan.add_environment(unit);
    if part == Part::ControlPlane {
        add_server_files(&mut plan, &settings, &data_dir.join("server"))?;
        plan.preconditions
            .extend(unit.is_enabled().then(|| format!("run `systemctl disable --now {}` on every server", unit.name)));
    } else {
        add_node_files(&mut plan, &settings, &data_dir.join("agent"))?;
    }
    plan.note(format!(
        "the empty unit {} keeps k3s' uninstall script from deleting {}, with the data of local-path's volumes",
        machine::k3s_guard::GUARD,
        data_dir.display()
    ));
    Ok(plan)
}

/// Adds to the plan the settings that k3s applies by default.
fn add_implied(plan: &mut Plan, settings: &Settings) {
    if !settings.disables("servicelb") {
        plan.set("allowed-unsafe-sysctls", K3S_SYSCTLS);
        plan.set("node-label", "xebec.io/load-balancer-all-addresses=true");
    }
    let providers = [("image-credential-provider-config", "config.yaml"), ("image-credential-provider-bin-dir", "bin")]
        .map(|(flag, entry)| (flag, format!("{CREDENTIAL_PROVIDERS}/{entry}")));
    // k3s uses neither path unless both exist.
    if providers.iter().all(|(flag, default)| Path::new(settings.last(flag).unwrap_or(default)).exists()) {
        for (flag, default) in &providers {
            plan.set(flag, default);
        }
    }
}

fn add_given(plan: &mut Plan, settings: &Settings, command: &Role) -> Result<()> {
    let is_master = plan.service == Service::SERVER;
    for (name, value) in &settings.0 {
        match name.as_str() {
            "config" | "data-dir" | "disable" | "disable-agent" | "kubelet-arg" | "private-registry"
            | "with-node-id" => {}
            // These describe the old datastore, and how the machine joined it.
            "cluster-init" | "kine-tls" => {}
            name if name.starts_with("datastore-") || name.starts_with("cluster-reset") => {}
            "server" if is_master => {}
            "token" | "token-file" if !is_master => {}
            name if value == "true" && settings.last(name) == Some("false") => {}
            // A new node only warns of this. Here the pods would run twice, on the same volumes.
            "docker" if value == "true" => plan.settings.unsupported.push(format!(
                "docker in {SOURCE}: Xebec cannot take over containers of Docker; move k3s to containerd first"
            )),
            name => plan.settings.add_k3s(command, SOURCE, name, value),
        }
    }
    for component in ["local-storage", "servicelb", "coredns"] {
        if is_master && settings.disables(component) {
            plan.set("disable", component);
        }
    }
    if settings.last("with-node-id") == Some("true") {
        let name = plan.take("node-name").map_or_else(machine::node_name, Ok)?;
        plan.set("node-name", &format!("{name}-{}", read(Path::new(NODE_ID))?.trim()));
    }
    // k3s advertises the node's address; Xebec would take that of the default route.
    let addresses = settings.last("node-external-ip").or(settings.last("node-ip"));
    let own = addresses
        .and_then(|list| list.split(',').next())
        .filter(|address| address.parse().is_ok_and(machine::has_address));
    let address = own.or_else(|| settings.last("node-ip")?.split(',').next());
    if let Some(address) = address.filter(|_| is_master) {
        let given = plan.take("advertise-address");
        plan.set("advertise-address", given.as_deref().unwrap_or(address));
    }
    Ok(())
}

fn add_kubelet(plan: &mut Plan, settings: &Settings, agent: &Path) -> Result<()> {
    let arguments =
        settings.all("kubelet-arg").map(split_flag).map(|(name, value)| (name.to_owned(), value.to_owned()));
    let directory = agent.join("etc/kubelet.conf.d");
    let own =
        names_in(&directory)?.into_iter().filter(|name| name.ends_with(".conf") && !GENERATED.contains(&name.as_str()));
    plan.add_kubelet(&Vec::from_iter(arguments), own.map(|name| directory.join(name)).collect())?;
    let static_pods = plan.take("pod-manifest-path").map_or(agent.join("pod-manifests"), PathBuf::from);
    if plan.part == Part::Node {
        plan.add_static_pods(&static_pods, &[])?;
    }
    let containerd = agent.join("etc/containerd");
    for name in names_in(&containerd)?.iter().filter(|name| name.ends_with(".tmpl") || name.ends_with(".toml.d")) {
        plan.settings.unsupported.push(format!(
            "{}: put its changes into a drop-in file of Xebec's containerd",
            containerd.join(name).display()
        ));
    }
    Ok(())
}

fn add_server_files(plan: &mut Plan, settings: &Settings, server: &Path) -> Result<()> {
    plan.add_tls_sans(&server.join("tls"));
    plan.add_copies(&server.join("manifests"), Path::new("server/manifests"), |name| {
        let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
        !PACKAGED.contains(&stem) && !settings.disables(stem)
    })?;
    if node::find_program("helm").is_none() && settings.last("disable-helm-controller") != Some("true") {
        plan.note("the program helm is not installed: releases keep running, but changes to HelmCharts need it");
    }
    plan.add_copy(&server.join("static"), Path::new("server/static"))
}

fn add_node_files(plan: &mut Plan, settings: &Settings, agent: &Path) -> Result<()> {
    if settings.last("disable-agent") == Some("true") {
        plan.preconditions.push("leave this step out, because k3s ran no node on this machine".into());
    }
    let registries = settings.last("private-registry").unwrap_or("/etc/rancher/k3s/registries.yaml");
    plan.add_copy(Path::new(registries), Path::new(REGISTRIES))?;
    plan.note("images are pulled again, unless they are in an archive in DATA_DIR/agent/images");
    // A text file there lists images to pull.
    plan.add_copies(&agent.join("images"), Path::new("agent/images"), |name| !name.ends_with(".txt"))
}
