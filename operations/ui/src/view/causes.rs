//! Finds out why a pod or a claim needs attention, from the rows of Nodes, claims and Events. It does no I/O.

use std::collections::{HashMap, HashSet};

use api_machinery::Timestamp;

use super::{of_kind, overdue, was_read};
use crate::kinds::RECOVERY_SECONDS;
use crate::row::{Level, Row, Rows, key};

/// How long a pod may exist after its grace period. Every pod that uses all of that period outlasts it a little.
const OVERDUE_SECONDS: i64 = 30;
/// Parts of the messages with which the scheduler says that a pod lacks a volume.
const ABOUT_VOLUMES: [&str; 3] = ["PersistentVolumeClaim", "persistent volumes", "VolumeBinding"];
/// The reasons of the Events with which a CronJob's controller says that it has started no Job. It sends the last before each attempt once
/// a hundred have failed.
const NOT_STARTED: [&str; 4] = ["FailedCreate", "MissSchedule", "UnknownTimeZone", "TooManyMissedTimes"];
/// The reasons of the Events with which a node says that a pod lacks a volume.
const NOT_MOUNTED: [&str; 3] = ["FailedMount", "FailedMapVolume", "FailedAttachVolume"];

pub struct Causes<'a> {
    rows: &'a Rows,
    now: Timestamp,
    /// The last Warning Event about each object, or its last Event of any type if it has no warning. The map is keyed by the object's uid,
    /// because its name may earlier have belonged to another object.
    events: HashMap<&'a str, &'a Row>,
    /// The last Event about a missing volume, by the pod's uid.
    mounts: HashMap<&'a str, &'a Row>,
    /// Why the node stopped a container, by the pod's uid and the container's name.
    stops: HashMap<(&'a str, &'a str), &'static str>,
    /// The keys of the claims that a pod waits for, or may be waiting for.
    awaited: HashSet<String>,
}

fn claims(pod: &Row) -> impl Iterator<Item = String> {
    pod.texts("claims").map(|name| key("PersistentVolumeClaim", &pod.namespace, name))
}

impl<'a> Causes<'a> {
    pub fn new(rows: &'a Rows, now: Timestamp) -> Self {
        let mut events = Vec::from_iter(of_kind(rows, "Event"));
        events.sort_by_cached_key(|&event| (event.level, event.text("seen")));
        let stops = events.iter().filter_map(|event| {
            let failed = match event.status.as_str() {
                "FailedPostStartHook" => "postStart hook",
                "Killing" => ["liveness probe", "startup probe"].into_iter().find(|probe| event.why.contains(probe))?,
                _ => return None,
            };
            Some(((event.text("uid"), event.text("container")), failed))
        });
        let mounts = events.iter().filter(|event| NOT_MOUNTED.contains(&&*event.status));
        let waiting = of_kind(rows, "Pod").filter(|pod| pod.needs_attention() && !pod.has_finished());
        Self {
            rows,
            now,
            mounts: mounts.map(|&event| (event.text("uid"), event)).collect(),
            stops: stops.collect(),
            events: events.into_iter().map(|event| (event.text("uid"), event)).collect(),
            awaited: waiting.flat_map(claims).collect(),
        }
    }

    /// Returns the pod with the cause that related rows show, or `None` if they add nothing. A pod that is held up by its node or by a
    /// claim is an error, because it is not merely starting or stopping.
    pub fn pod(&self, pod: &Row) -> Option<Row> {
        let held_up = |why: String| Row { level: Level::Error, why, ..pod.clone() };
        if let Ok(deadline) = pod.text("deleted").parse::<Timestamp>() {
            let is_overdue = self.now.as_second() - deadline.as_second() > OVERDUE_SECONDS;
            let overdue = || format!("node {} has not stopped pod {} in its grace period", pod.text("node"), pod.name);
            // A pod that needs attention already is held by a finalizer, and its node has done its part.
            let why = self.dead_node(pod).or_else(|| is_overdue.then(overdue));
            return why.filter(|_| !pod.needs_attention()).map(held_up);
        }
        if !pod.needs_attention() {
            return None;
        }
        if let Ok(crashed) = pod.text("crashed").parse::<Timestamp>() {
            if self.now.as_second() - crashed.as_second() > RECOVERY_SECONDS {
                return Some(Row { level: Level::Ok, ..pod.clone() }.why("").with("failing", ()));
            }
            return Some(pod.clone().why(self.stop(pod)?));
        }
        let obstacle = self.dead_node(pod).or_else(|| self.pending_claim(pod)).or_else(|| self.missing_volume(pod));
        if let Some(why) = obstacle.filter(|_| !pod.has_finished()) {
            return Some(held_up(why));
        }
        let why = if pod.level == Level::Warning { self.event(pod, Level::Warning) } else { self.stop(pod) };
        Some(pod.clone().why(why?))
    }

    /// Returns a claim that is not bound with its cause. One that only waits for a pod to use it needs no attention.
    pub fn claim(&self, claim: &Row) -> Option<Row> {
        if !matches!(&*claim.status, "Pending" | "Lost") {
            return None;
        }
        let class = claim.text("class");
        let binds_late = match self.rows.get(&*key("StorageClass", "", class)) {
            Some(class) => class.text("binding") == "WaitForFirstConsumer",
            None => !class.is_empty() && !was_read(self.rows, "StorageClass"),
        };
        let is_awaited = self.awaited.contains(&claim.key());
        if claim.status == "Pending" && binds_late && !is_awaited {
            return Some(claim.clone().status(Level::Idle, "Pending").why("no pod uses it yet"));
        }
        let claim = claim.clone().why(self.event(claim, Level::Idle).unwrap_or_else(|| "it has no volume".to_owned()));
        Some(if is_awaited { claim } else { claim.listed() })
    }

    /// Returns a CronJob whose runs hang, or one that runs nothing because a Job could not start since its last success. That leaves no
    /// trace but an Event.
    pub fn cron_job(&self, cron_job: &Row) -> Option<Row> {
        if cron_job.level != Level::Ok {
            return None;
        }
        if cron_job.texts("active").next().is_some() {
            let why = overdue::why(cron_job, self.rows, self.now)?;
            return Some(cron_job.clone().status(Level::Warning, "Overdue").why(why));
        }
        let warning = self.events.get(cron_job.text("uid")).filter(|event| NOT_STARTED.contains(&&*event.status))?;
        (warning.text("seen") > cron_job.text("succeeded"))
            .then(|| cron_job.clone().status(Level::Warning, "Degraded").why(&warning.why))
    }

    pub fn event(&self, row: &Row, at_least: Level) -> Option<String> {
        let event = self.events.get(row.text("uid"))?;
        (event.level >= at_least).then(|| event.why.clone())
    }

    /// Returns which failed probe or hook made the node stop the pod's failing container, as a sentence. The exit code of a container that
    /// was sent SIGKILL or SIGTERM does not show that reason.
    fn stop(&self, pod: &Row) -> Option<String> {
        let failed = self.stops.get(&(pod.text("uid"), pod.text("failing")))?;
        let (subject, code) = pod.why.split_once("exited with code ")?;
        matches!(code, "137" | "143" | "0").then(|| format!("{subject}was stopped because its {failed} failed"))
    }

    /// Returns why a container that has ended cannot start again, as after a reboot without its disk. Its exit code would mislead.
    fn missing_volume(&self, pod: &Row) -> Option<String> {
        let (event, started) = (self.mounts.get(pod.text("uid"))?, pod.text("failedRunStarted"));
        (!started.is_empty() && event.text("seen") > started).then(|| event.why.clone())
    }

    fn dead_node(&self, pod: &Row) -> Option<String> {
        let node = self.rows.get(&*key("Node", "", pod.text("node")))?;
        (node.level == Level::Error).then(|| format!("node {} is not ready", node.name))
    }

    /// Names the pod's claim that has no volume. If the scheduler gives another reason, that comes first: a claim that waits for its first
    /// consumer is pending because no node fits.
    fn pending_claim(&self, pod: &Row) -> Option<String> {
        let has_no_other_cause = pod.level == Level::Warning || ABOUT_VOLUMES.iter().any(|part| pod.why.contains(part));
        let mut pending = claims(pod).filter_map(|key| self.rows.get(&*key)).filter(|claim| claim.status == "Pending");
        let claim = pending.find(|claim| has_no_other_cause || self.event(claim, Level::Warning).is_some())?;
        let cause = self.event(claim, Level::Idle).map(|cause| format!(": {cause}"));
        Some(format!("claim {} has no volume{}", claim.name, cause.unwrap_or_default()))
    }
}
