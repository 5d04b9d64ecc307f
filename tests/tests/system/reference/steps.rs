//! What happens to the reference cluster, and which parts each step may interrupt.

use std::path::Path;

use anyhow::Result;
use tests::{Ufw, eventually, firewall_commands};

use super::findings::Part;
use super::programs::DATABASE_NAMESPACE;
use super::site::{FULL, MACHINES, Site};
use super::{TIMEOUT, full_node, monitoring};

type Action = Box<dyn Fn(&mut Site) -> Result<()>>;

pub struct Step {
    pub name: String,
    pub interrupts: Vec<Part>,
    pub action: Action,
}

fn step(
    name: &str,
    interrupts: &[Part],
    action: impl Fn(&mut Site) -> Result<()> + 'static,
) -> Step {
    Step {
        name: name.to_owned(),
        interrupts: interrupts.to_vec(),
        action: Box::new(action),
    }
}

/// The steps that happen once. The firewall and the full node come after the upgrade, because 0.4 works with neither.
pub fn opening() -> Vec<Step> {
    // A version may bring another manifest for Traefik. An agent of 0.4 keeps no sessions when it stops or starts.
    let versions = [Part::Api, Part::namespace("traefik"), Part::Sessions];
    let upgrade = |site: &mut Site| switch(site, MACHINES, &site.build.clone());
    vec![
        step("the cluster is upgraded", &versions, upgrade),
        step("the cluster is rolled back", &versions, |site| {
            switch(site, MACHINES.into_iter().rev(), &site.release.clone())
        }),
        step("the cluster is upgraded again", &versions, upgrade),
        // An agent needs some seconds to notice a new firewall.
        step("ufw is enabled", &[Part::Network], enable_firewall),
        step("a node is filled", &[], |site| {
            full_node::fill(&site.kubectl, FULL)
        }),
        step("a new CA and a new key sign", &[], |site| {
            site.xebec("certificate rotate-ca")?;
            site.xebec("certificate rotate-service-account-key")
                .map(drop)
        }),
    ]
}

/// The steps that are repeated.
pub fn round() -> Vec<Step> {
    let database = [Part::namespace(DATABASE_NAMESPACE)];
    let mut steps = vec![
        step("each process restarts", &[Part::Api], |site| {
            switch(site, MACHINES, &site.build.clone())
        }),
        step("each process crashes", &[Part::Api], crash_each),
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
        step(&format!("{name} reboots"), &interrupts, move |site| {
            site.machine(name)?.restart()
        })
    }));
    steps
}

/// The manual's upgrade by hand. `xebec upgrade` needs machines with systemd, which the part `install` has.
fn switch(
    site: &mut Site,
    order: impl IntoIterator<Item = &'static str>,
    program: &Path,
) -> Result<()> {
    order.into_iter().try_for_each(|name| {
        site.switch(name, program)?;
        site.wait_until_healthy()
    })
}

fn enable_firewall(site: &mut Site) -> Result<()> {
    let manual = |page, heading| firewall_commands(&site.network, page, heading, 0);
    let cluster = manual("docs/requirements.md", "Open the firewall")?;
    let monitoring = manual("docs/monitoring.md", "Behind a firewall")?;
    let script = format!("{cluster} && {monitoring} && ufw --force enable");
    for machine in site.machines.values() {
        Ufw::install(&machine.host)?.sh(&machine.host, &script)?;
    }
    Ok(())
}

fn crash_each(site: &mut Site) -> Result<()> {
    MACHINES.into_iter().try_for_each(|name| {
        let machine = site.machine(name)?;
        machine.kill()?;
        machine.spawn()?;
        site.wait_until_healthy()
    })
}

/// It stays down until Alertmanager knows, which is before its node would become NotReady.
fn kill_leader(site: &mut Site) -> Result<()> {
    let leader = site.leader()?;
    site.machine(leader)?.kill()?;
    let alerted = eventually("an alert fires", TIMEOUT, || {
        monitoring::reports_a_target_down(site)
    });
    site.machine(leader)?.spawn()?;
    alerted
}
