//! The table of hosts (ADR 0167). Each test is a column: a backend with its IP families. Its rows are the firewalls of its two nodes. Each
//! cell tries every kind of connection, and compares `xebec status` with the outcome. Needs root.
//!
//! `FIREWALLS` chooses rows by a regular expression.

mod firewalls;
mod site;
mod traffic;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use regex::Regex;
use tests::{contains, eventually};

use firewalls::Firewall;
use site::{Family, IPV4, IPV6, Site, TIMEOUT};
use traffic::Traffic;

/// How long the check `pod-traffic` may need to fail: the period of its probes, and five failures.
const DETECTION: Duration = Duration::from_secs(45);
const PROBE_PERIOD: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_secs(4);

/// A firewall, and the beginnings of the names of the connections that fail although its owner has not denied them.
type Cell = (Firewall, &'static [&'static str]);

/// The firewalls that are set up by the manual.
const DOCUMENTED: [Firewall; 10] = [
    Firewall::None,
    Firewall::Ufw,
    Firewall::Firewalld,
    Firewall::Docker,
    Firewall::Nftables,
    Firewall::Iptables,
    Firewall::IptablesWithOneChain,
    Firewall::AllowList,
    Firewall::FinalRejection,
    Firewall::Shorewall,
];

const FORWARDED: &[&str] = &[
    "pod -> pod",
    "pod -> cluster IP",
    "pod -> NodePort",
    "pod -> load balancer",
    "pod -> outside",
    "pod -> stranger",
    "node -> pod there",
    "node -> cluster IP -> pod there",
    "node -> NodePort here -> pod there",
    "node -> NodePort there",
    "node -> load balancer here -> pod there",
    "node -> load balancer there -> pod there",
    "outside -> NodePort",
    "outside -> load balancer",
    "stranger -> NodePort",
    "stranger -> load balancer",
];

/// The firewalls that lack the manual's rules for pods.
const NOTHING_IS_FORWARDED: [Cell; 3] = [
    (Firewall::NftablesWithoutForwarding, FORWARDED),
    (Firewall::FinalRejectionWithoutRules, FORWARDED),
    (Firewall::ShorewallWithoutRules, FORWARDED),
];

/// What fails where pods' packets cross the LAN without a tunnel. The manual names it.
const WITH_PLAIN_ROUTES: [Cell; 3] = [
    (
        Firewall::UfwWithoutRouting,
        &[
            "pod -> pod there",
            "pod -> cluster IP -> pod there",
            "pod -> NodePort here -> pod there",
            "pod -> load balancer here -> pod there",
            "pod -> load balancer there -> pod there",
            "node -> pod there",
            "node -> cluster IP -> pod there",
            "node -> NodePort here -> pod there",
            "node -> load balancer here -> pod there",
            "node -> load balancer there -> pod there",
        ],
    ),
    (
        Firewall::DockerForTheLan,
        &["pod -> pod there", "pod -> cluster IP -> pod there", "node -> cluster IP -> pod there"],
    ),
    (
        Firewall::Firewalld,
        &[
            "pod -> NodePort here -> pod there",
            "pod -> NodePort there -> pod here",
            "pod -> load balancer here -> pod there",
            "pod -> load balancer there -> pod there",
            "node -> pod there",
            "node -> NodePort here -> pod there",
            "node -> NodePort there -> pod here",
            "node -> load balancer here -> pod there",
            "node -> load balancer there -> pod there",
            "outside -> NodePort here -> pod there",
            "outside -> load balancer here -> pod there",
            "stranger -> NodePort here -> pod there",
            "stranger -> load balancer here -> pod there",
        ],
    ),
];

#[test]
fn vxlan_with_ipv4() -> Result<()> {
    check_column("vxlan", &[IPV4], &NOTHING_IS_FORWARDED)
}

#[test]
fn vxlan_with_ipv6() -> Result<()> {
    check_column("vxlan", &[IPV6], &NOTHING_IS_FORWARDED)
}

#[test]
fn vxlan_with_both_families() -> Result<()> {
    check_column("vxlan", &[IPV4, IPV6], &[(Firewall::UfwWithoutRouting, &[]), (Firewall::DockerForTheLan, &[])])
}

#[test]
fn routes_with_both_families() -> Result<()> {
    check_column("routes", &[IPV4, IPV6], &WITH_PLAIN_ROUTES)
}

#[test]
fn auto_with_both_families() -> Result<()> {
    check_column("auto", &[IPV4, IPV6], &WITH_PLAIN_ROUTES)
}

/// Checks `cells`, and that everything works with each other firewall of [`DOCUMENTED`]. The former come first, so that the status must also
/// recover.
fn check_column(backend: &str, families: &'static [Family], cells: &[Cell]) -> Result<()> {
    let chosen = Regex::new(&std::env::var("FIREWALLS").unwrap_or_default())?;
    let others = DOCUMENTED.into_iter().filter(|firewall| cells.iter().all(|cell| cell.0 != *firewall));
    let all = cells.iter().copied().chain(others.map(|firewall| (firewall, &[][..])));
    let all = Vec::from_iter(all.filter(|(firewall, _)| chosen.is_match(&format!("{firewall:?}"))));
    ensure!(!all.is_empty(), "FIREWALLS matches no row");

    let site = Site::start(backend, families)?;
    let traffic = Traffic::of(&site)?;
    eventually("every connection works at first", TIMEOUT, || compare(&traffic, &[]))?;
    let mut failures = String::new();
    for cell in all {
        let begun = Instant::now();
        let outcome = check_cell(&site, &traffic, cell).and_then(|()| check_path(&site, backend));
        let verdict = outcome.as_ref().map_or_else(|error| format!("{error:#}"), |()| "as expected".to_owned());
        let line = format!("{:?}, after {:.0?}: {verdict}\n", cell.0, begun.elapsed());
        eprint!("{line}");
        failures.extend(outcome.is_err().then_some(line));
    }
    ensure!(failures.is_empty(), "{failures}");
    Ok(())
}

fn check_cell(site: &Site, traffic: &Traffic, (firewall, broken): Cell) -> Result<()> {
    let _daemons = site.nodes.iter().map(|node| firewall.set_up(site, &node.host)).collect::<Result<Vec<_>>>()?;
    let decided = Instant::now() + DETECTION;
    let failing = [firewall.denied(), broken].concat();
    eventually("the connections", TIMEOUT, || compare(traffic, &failing))?;
    let status_agrees = || {
        let problems = site.problems()?;
        if broken.iter().any(|name| name.starts_with("pod")) {
            contains(&problems, "pod-traffic")?;
            return contains(&problems, &format!("-A FORWARD -s {} -j ACCEPT", site.families[0].pods));
        }
        ensure!(problems.is_empty(), "pods have their connections, but the status lists:\n{problems}");
        Ok(())
    };
    eventually("the status", TIMEOUT, status_agrees)?;
    // It may still be that of the former cell.
    let end = decided.max(Instant::now() + PROBE_PERIOD);
    while Instant::now() < end {
        std::thread::park_timeout(POLL_INTERVAL);
        status_agrees()?;
    }
    // By now, the agents have certainly seen the firewall.
    compare(traffic, &failing)
}

/// Tries all connections. Exactly those must fail whose names begin with one of `failing`.
fn compare(traffic: &Traffic, failing: &[&str]) -> Result<()> {
    let mut differences = String::new();
    for (name, [failed, worked]) in traffic.try_all()? {
        let must_fail = failing.iter().any(|beginning| name.starts_with(beginning));
        let (verb, cases) = if must_fail { ("works", worked) } else { ("fails", failed) };
        differences.extend((!cases.is_empty()).then(|| format!("\n  {name} {verb}: {}", cases.join(", "))));
    }
    ensure!(differences.is_empty(), "{differences}");
    Ok(())
}

/// Checks that the cell was about the path of its column. On one LAN, `auto` chooses plain routes.
fn check_path(site: &Site, backend: &str) -> Result<()> {
    for node in &site.nodes {
        let routes = site::sh(&node.host, "ip -4 route show proto 88; ip -6 route show proto 88")?;
        let device = if backend == "vxlan" { "dev xebec-vxlan" } else { "dev eth0" };
        ensure!(routes.matches(device).count() == site.families.len(), "{routes}");
    }
    Ok(())
}
