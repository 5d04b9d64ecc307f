//! Decides which disruptions in the reference cluster test are expected. A disruption (incident) is expected if it depends on a part of the
//! cluster that the current test step interrupts. This module does no I/O.

use std::collections::BTreeMap;

/// A part of the test cluster that clients, pods or nodes depend on. Each step of the reference cluster test, such as a reboot, lists the
/// parts that it is allowed to interrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The machine with this name, including its containers. A test step such as a reboot interrupts it, but a step that only restarts its
    /// `xebec` process does not.
    Machine(String),
    Namespace(String),
    /// The API connections that clients have to the masters' virtual IP.
    Api,
    /// The network path between clients and pods.
    Network,
    /// The state that sends a client's traffic to the same destination each time: session affinity, and which node holds each address of
    /// the load balancer pool. A test step that resets this state lists it as interrupted.
    Sessions,
}

impl Part {
    pub fn machine(name: &str) -> Self {
        Self::Machine(name.to_owned())
    }

    pub fn namespace(name: &str) -> Self {
        Self::Namespace(name.to_owned())
    }
}

/// A disruption that a user of the cluster would have noticed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    pub subject: String,
    pub what: String,
    /// The parts of the cluster that this disruption depends on. It is expected if the current test step interrupts one of them. The list
    /// is empty for lost data, which is never expected.
    pub depends_on: Vec<Part>,
}

/// Returns report lines for the incidents that the test did not provoke. An incident is a disruption that a user would have noticed, and it
/// counts as provoked if it depends on one of the `interrupted` parts of the system. There is one line for each `subject` of such
/// incidents, and it shows the first of them.
pub fn unexplained(incidents: &[Incident], interrupted: &[Part]) -> Vec<String> {
    let mut subjects = BTreeMap::<&str, Vec<&str>>::new();
    for incident in incidents {
        if !(incident.depends_on.iter()).any(|part| interrupted.contains(part)) {
            let list = subjects.entry(&incident.subject).or_default();
            list.push(&incident.what);
        }
    }
    let lines = subjects.iter().map(|(subject, all)| match all.len() {
        1 => format!("{subject}: {}", all[0]),
        count => format!("{subject}: {} (the first of {count})", all[0]),
    });
    lines.collect()
}

/// Returns the error and panic lines in a machine's log, but only those that were written while it ran Xebec `version`.
pub fn errors<'a>(log: &'a str, version: &str) -> Vec<&'a str> {
    let mut is_that_version = false;
    let lines = log.lines().filter(|line| {
        if let Some((_, started)) = line.split_once("starting xebec version=") {
            is_that_version = started.split(' ').next() == Some(version);
        }
        let is_error = line.split_whitespace().take(2).any(|word| word == "ERROR");
        is_that_version && (is_error || line.contains("panicked at "))
    });
    lines.collect()
}

#[test]
fn observed_disruption_is_excused_only_if_the_test_interrupted_something_it_depends_on() {
    let incident = |subject: &str, what: &str, depends_on: &[Part]| Incident {
        subject: subject.to_owned(),
        what: what.to_owned(),
        depends_on: depends_on.to_vec(),
    };
    let (a, b) = (Part::machine("a"), Part::machine("b"));
    let incidents = [
        incident("client", "failed", &[a.clone(), b.clone()]),
        incident("client", "moved", std::slice::from_ref(&b)),
        incident("rows", "lost", &[]),
    ];
    assert_eq!(unexplained(&incidents, &[Part::namespace("a")]), ["client: failed (the first of 2)", "rows: lost"]);
    assert_eq!(unexplained(&incidents, &[a]), ["client: moved", "rows: lost"]);
    assert_eq!(unexplained(&incidents, &[b]), ["rows: lost"]);
}

#[test]
fn log_scan_finds_only_the_errors_and_panics_that_the_given_xebec_version_logged() {
    let log = "\
15:04:01Z  INFO xebec: starting xebec version=0.4.0
15:04:02Z ERROR node: an old fault
15:04:03Z  INFO xebec: starting xebec version=0.5.0
15:04:04Z  WARN node: ERROR from a peer
15:04:05Z ERROR node: no disk
thread 'main' panicked at main.rs";
    let expected = ["15:04:05Z ERROR node: no disk", "thread 'main' panicked at main.rs"];
    assert_eq!(errors(log, "0.5.0"), expected);
}
