//! The operator actions and faults (steps) that the reference cluster test applies to its cluster. Each step lists the parts of the cluster
//! that it is allowed to interrupt.

use anyhow::Result;
use tests::{eventually, firewall_commands};

use super::findings::Part;
use super::programs::DATABASE_NAMESPACE;
use super::site::{BUILD, FULL, MACHINES, Site, service};
use super::{TIMEOUT, full_node, monitoring};

/// The command that kills a service's main process with SIGKILL. systemd restarts the service after some seconds.
const KILL: &str = "systemctl kill --kill-whom=main --signal=KILL";

type Action = Box<dyn Fn(&mut Site) -> Result<()>>;

pub struct Step {
    pub name: String,
    pub interrupts: Vec<Part>,
    pub action: Action,
}

fn step(name: &str, interrupts: &[Part], action: impl Fn(&mut Site) -> Result<()> + 'static) -> Step {
    Step { name: name.to_owned(), interrupts: interrupts.to_vec(), action: Box::new(action) }
}

/// Returns the steps that upgrade the cluster from the last release to the binary under test.
pub fn upgrades() -> Vec<Step> {
    // A version may bring another manifest for Traefik.
    let versions = [Part::Api, Part::namespace("traefik")];
    let upgrade = |site: &mut Site| {
        site.xebec(&format!("upgrade {BUILD}"))?;
        // The upgrade notes ask for this.
        eventually("VXLAN is filtered", TIMEOUT, || site.xebec("cluster settings --set vxlan-filter=true")).map(drop)
    };
    vec![
        step("the cluster is upgraded", &versions, upgrade),
        step("the cluster is rolled back", &versions, |site| site.xebec("upgrade --rollback").map(drop)),
        step("the cluster is upgraded again", &versions, upgrade),
    ]
}

/// Returns the steps that the reference cluster test runs only once, such as enabling the firewall and filling a node with pods. The
/// upgrades of Xebec are not included.
pub fn opening() -> Vec<Step> {
    vec![
        // An agent needs some seconds to notice a new firewall.
        step("ufw is enabled", &[Part::Network], enable_firewall),
        step("a node is filled", &[], |site| full_node::fill(&site.kubectl, FULL, full_node::DEFAULT_PODS)),
        step("a new CA and a new key sign", &[], |site| {
            site.xebec("certificate rotate-ca")?;
            site.xebec("certificate rotate-service-account-key").map(drop)
        }),
    ]
}

/// Returns the disruptive test steps, such as restarts and power losses, that the reference cluster goes through in every round of the
/// test.
pub fn round() -> Vec<Step> {
    let database = [Part::namespace(DATABASE_NAMESPACE)];
    let mut steps = vec![
        step("each process restarts", &[Part::Api], |site| for_each_service(site, "systemctl restart")),
        step("each process crashes", &[Part::Api], |site| for_each_service(site, KILL)),
        step("the leader is killed", &[Part::Api], kill_leader),
        step("keys and certificates rotate", &[], |site| {
            site.xebec("secrets-encrypt rotate-keys")?;
            site.xebec("certificate rotate").map(drop)
        }),
        step("a namespace is deleted and restored", &database, |site| {
            let namespace = format!("namespace/{DATABASE_NAMESPACE}");
            (site.kubectl).run(&format!("delete {namespace} --timeout=5m"))?;
            site.xebec(&format!("undo {namespace} --yes")).map(drop)
        }),
    ];
    steps.extend(MACHINES.map(|name| {
        let interrupts = [Part::machine(name), Part::Api];
        step(&format!("{name} loses power"), &interrupts, move |site| site.power_cycle(name))
    }));
    steps
}

/// Runs `command`, with the name of Xebec's systemd service appended, on each machine in turn. After each machine it waits until the
/// cluster is healthy.
fn for_each_service(site: &Site, command: &str) -> Result<()> {
    MACHINES.into_iter().try_for_each(|name| {
        site.machines[name].run(&format!("{command} {}", service(name)))?;
        site.wait_until_healthy()
    })
}

fn enable_firewall(site: &mut Site) -> Result<()> {
    let manual = |page, heading| firewall_commands(&site.network, page, heading, 0);
    let cluster = manual("docs/requirements.md", "Open the firewall")?;
    let monitoring = manual("docs/monitoring.md", "Behind a firewall")?;
    let script = format!("{cluster} && {monitoring} && ufw --force enable");
    for machine in site.machines.values() {
        machine.run(&script)?;
    }
    Ok(())
}

/// Kills the leading master. It stays down until Alertmanager reports it, which is before its node would become NotReady.
fn kill_leader(site: &mut Site) -> Result<()> {
    let leader = site.leader()?;
    let (machine, service) = (&site.machines[leader], service(leader));
    machine.run(&format!("{KILL} {service}; systemctl stop {service}"))?;
    let alerted = eventually("an alert fires", TIMEOUT, || monitoring::reports_a_target_down(site));
    machine.run(&format!("systemctl start {service}"))?;
    alerted
}
