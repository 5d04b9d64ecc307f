//! Joins the UI's rows with each other to find the causes of failures. It follows a failing workload to its pod, and the pod to its node,
//! its claim or its last warning. It does no I/O.

mod causes;
mod network;
mod overdue;
#[cfg(test)]
mod tests;
mod workloads;

use api_machinery::Timestamp;

use crate::kinds::is_workload;
use crate::row::{Level, Row, Rows, key};

/// Returns the rows with information from related rows added: a row that needs attention gets the cause of its problem and its place among
/// the problems, and a Node gets its resource usage.
pub fn join(rows: &Rows, now: Timestamp) -> Rows {
    let (causes, endpoints) = (causes::Causes::new(rows, now), network::Endpoints::new(rows));
    let joined = |row: &Row| match row.kind {
        "Node" => {
            let usage = rows.get(&*key("NodeMetrics", "", &row.name))?;
            let mut node = row.clone();
            node.fields.extend(usage.fields.clone());
            Some(node)
        }
        "Service" => {
            let warning = causes.event(row, Level::Warning).filter(|_| row.needs_attention());
            let why = warning.map_or_else(|| row.why.clone(), |warning| format!("{}: {warning}", row.why));
            Some(endpoints.service(row.clone().why(why)).listed())
        }
        "Ingress" => Some(endpoints.ingress(row.clone()).listed()),
        "Namespace" => Some(row.clone().listed()),
        "Pod" => causes.pod(row),
        "CronJob" => causes.cron_job(row),
        "PersistentVolumeClaim" => causes.claim(row),
        _ => None,
    };
    let mut shown = rows.clone();
    shown.retain(|_, row| !matches!(row.kind, "NodeMetrics" | "EndpointSlice" | "StorageClass"));
    shown.extend(rows.values().filter_map(|row| joined(row)).map(Row::entry));
    shown.extend(workloads::failing(&shown, &causes).into_iter().map(Row::entry));
    let failing = shown.values().filter(|row| row.needs_attention() && (row.kind == "Pod" || is_workload(row)));
    let listed = failing.filter_map(|row| Some(Row { place: Some(workloads::place(&shown, row)?), ..Row::clone(row) }));
    let listed: Rows = listed.map(Row::entry).collect();
    shown.extend(listed);
    shown
}

fn of_kind<'a>(rows: &'a Rows, kind: &'static str) -> impl Iterator<Item = &'a Row> {
    rows.values().map(|row| &**row).filter(move |row| row.kind == kind)
}

/// Returns whether the objects of `kind` could be read from the API. If they could not, a missing object of that kind is not treated as a
/// problem.
fn was_read(rows: &Rows, kind: &str) -> bool {
    !rows.contains_key(&*key("Notice", "", kind))
}
