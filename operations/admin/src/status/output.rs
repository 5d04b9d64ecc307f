//! Formats the cluster status as text for people, and as JSON for scripts. It does no I/O.

use comfy_table::Table;
use comfy_table::presets::NOTHING;
use features::KubernetesVersion;
use health::Problem;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::masters::Master;
use super::workloads::MAX_SHOWN;
use super::{Status, backup, masters, nodes};
use crate::certificate;
use crate::certificate::Issuing;
use crate::kubernetes_version::{next_version, summary};

impl Status {
    pub fn text(&self) -> String {
        let mut parts = vec![self.summary.clone()];
        if let Some(masters) = &self.masters {
            parts[0] += &format!("\n{}", masters::table(masters));
            parts.extend(masters::quota_warning(masters));
            parts.extend(backup::of(masters).map(backup::summary));
        }
        if let Some(redundancy) = &self.redundancy {
            let summary = format!("Redundancy: {}", redundancy.summary());
            parts.push([&[summary], &redundancy.notes[..]].concat().join("\n"));
        }
        if let Some(nodes) = &self.nodes {
            let title = if self.api.ready { "" } else { "Nodes as this master last saw them:\n" };
            parts.push(format!("{title}{}", nodes::table(nodes)));
        }
        parts.extend(self.certificates.iter().map(|all| certificate::table(all).to_string()));
        let versions = self.kubernetes_versions();
        parts.extend(versions.map(|(version, next)| summary(version, next.is_none())));
        parts.extend((!self.workloads.is_empty()).then(|| self.workload_table()));
        let held = self.held_back.iter().flatten();
        let held = held.map(|held| {
            let keep = "To keep it for good, remove its annotation xebec.io/addon.";
            format!("{} of {}: {}. {keep} To delete it:\n  {}", held.object, held.file, held.reason, held.command)
        });
        let problems = self.problems.0.iter().map(|(source, message)| format!("{source}: {message}"));
        for (title, lines) in
            [("NOT PRUNED\n", held.collect()), ("", self.notes.clone()), ("PROBLEMS\n", problems.collect())]
        {
            parts.extend((!lines.is_empty()).then(|| format!("{title}{}", lines.join("\n"))));
        }
        // Users' text must not steer the terminal.
        parts.join("\n\n").replace(|c: char| c.is_control() && c != '\n', " ")
    }

    /// Returns the cluster's version of Kubernetes, and the one that it can be raised to.
    fn kubernetes_versions(&self) -> Option<(KubernetesVersion, Option<KubernetesVersion>)> {
        let reported = self.api.version.as_deref()?;
        Some((reported.parse().ok()?, next_version(reported)))
    }

    fn workload_table(&self) -> String {
        let mut table = Table::new();
        table.load_preset(NOTHING).set_header(["WORKLOAD", "READY", "WHY"]);
        for row in self.workloads.iter().take(MAX_SHOWN) {
            let separator = if row.namespace.is_empty() { "" } else { "/" };
            let name = format!("{} {}{separator}{}", row.kind, row.namespace, row.name);
            table.add_row([&name, row.text("ready"), &row.why.replace('\n', " ")]);
        }
        match self.workloads.len().saturating_sub(MAX_SHOWN) {
            0 => table.trim_fmt(),
            more => format!("{}\n and {more} more; see `xebec ui`", table.trim_fmt()),
        }
    }

    /// Returns the status as JSON, with the fields that docs/troubleshooting.md lists. A part that could not be read is null.
    pub fn json(&self) -> Value {
        let problems = self.problems.0.iter().map(|(source, problem)| {
            let Problem { check, cause, fix } = problem;
            json!({"source": source, "check": check, "cause": cause, "fix": fix, "message": problem.to_string()})
        });
        let workloads = self.workloads.iter().map(|row| {
            json!({"kind": row.kind, "namespace": row.namespace, "name": row.name, "status": row.status, "message": row.why})
        });
        let certificates = self.certificates.as_ref().map(|all| {
            json!({"authorities": issuing(&all.authorities), "serviceAccountKeys": issuing(&all.service_account_keys)})
        });
        let redundancy = self.redundancy.as_ref().map(|view| {
            json!({"voters": view.voters, "healthyVoters": view.healthy_voters, "failureTolerance": view.failure_tolerance(), "notes": view.notes})
        });
        let kubernetes = self
            .kubernetes_versions()
            .map(|(version, next)| json!({"version": version, "endOfLife": version.end_of_life(), "available": next}));
        json!({
            "healthy": self.problems.0.is_empty(),
            "api": self.api,
            "kubernetes": kubernetes,
            "masters": self.masters.as_ref().map(|all| Value::from_iter(all.iter().map(master))),
            "nodes": self.nodes.as_ref().map(|all| Value::from_iter(all.iter().map(nodes::json))),
            "redundancy": redundancy,
            "continuousBackup": self.masters.as_deref().and_then(backup::of),
            "certificates": certificates,
            "workloads": self.api.ready.then(|| Value::from_iter(workloads)),
            "notPruned": self.held_back,
            "notes": self.notes,
            "problems": Value::from_iter(problems),
        })
    }
}

fn master(master: &Master) -> Value {
    let (member, own) = (&master.member, master.report.as_ref().ok().map(|(own, _)| own));
    json!({
        "name": member.name,
        "id": member.id,
        "role": member.role(),
        "up": master.is_up(),
        "api": member.api_url,
        "version": member.version,
        "revision": own.map(|own| own.revision),
        "term": own.map(|own| own.raft_term),
        "storeBytes": own.map(|own| own.db_size_bytes),
        "quotaAllowanceBytes": own.and_then(|own| own.quota_allowance_bytes),
        "lastSnapshot": own.and_then(|own| own.snapshots.as_ref()?.last_good),
    })
}

fn issuing(all: &[Issuing]) -> Value {
    let one = |one: &Issuing| {
        let expires = one.not_after.and_then(|end| Timestamp::from_second(end).ok());
        json!({"id": one.id, "state": one.state, "expires": expires})
    };
    all.iter().map(one).collect()
}
