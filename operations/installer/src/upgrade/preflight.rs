//! Checks what a change of the version would break. Only the higher of the two versions knows that. If it is later than this program, its
//! binary is asked on each machine, by `xebec check-upgrade`. That command's arguments and output must stay the same in all versions.

use std::collections::BTreeMap;

use admin::cluster::ClusterAccess;
use admin::errors::describe;
use anyhow::{Context, Result};
use api_machinery::ObjectExt;
use futures::{StreamExt, TryStreamExt, stream};
use machine::service::Service;
use masters::version::{self, Version};
use serde_json::{Value, json};

use super::change::Change;
use super::health::{Cluster, Machine};
use super::notes::{self, Finding};
use super::remote::Remote;
use super::{AT_ONCE, features, way_back};

/// Prints what `changes` affect, and returns whether they would break something.
pub async fn report(cluster: &Cluster, changes: &[Change<'_>]) -> Result<bool> {
    let from = changes.iter().map(|change| &change.from.version).min().context("there is no machine")?;
    let to = changes.iter().map(|change| &change.to.version).max().context("there is no machine")?;
    let mut findings = Vec::new();
    if from < to {
        findings = notes::of_objects(&cluster.client().await?, from, to).await?;
    }
    if changes.iter().any(takes_master_to_0_7) {
        findings.extend(match cluster.client().await {
            Ok(client) => notes::manifests::undone_by_rollback(&client).await,
            Err(error) => vec![notes::manifests::unchecked(describe(&error))],
        });
    }
    let is_asked =
        |change: &Change<'_>| unknown_step(&version::own(), &change.from.version, &change.to.version).is_some();
    let master = changes.iter().position(|change| {
        change.remote.machine.service == Service::SERVER && change.was_working() && is_asked(change)
    });
    let working = changes.iter().enumerate().filter(|(_, change)| change.was_working());
    let asked = stream::iter(working).map(|(at, change)| of_machine(change, Some(at) == master));
    findings.extend(asked.buffered(AT_ONCE).try_concat().await?);
    print!("{}", paragraphs(&findings));
    Ok(findings.iter().any(|finding| finding.stops))
}

/// Prints what a rollback without an API cannot check.
pub fn warn_without_api(change: &Change<'_>) {
    if takes_master_to_0_7(change) {
        print!("{}", paragraphs(&[notes::manifests::unchecked("no master serves".into())]));
    }
}

fn takes_master_to_0_7(change: &Change<'_>) -> bool {
    change.remote.machine.service == Service::SERVER && notes::returns_to_0_7(&change.from.version, &change.to.version)
}

/// Returns the part of the step from `from` to `to` that is beyond the version `own`.
fn unknown_step<'a>(own: &'a Version, from: &'a Version, to: &'a Version) -> Option<(&'a Version, &'a Version)> {
    Some((from.max(own), to.max(own))).filter(|(from, to)| from != to)
}

async fn of_machine(change: &Change<'_>, with_objects: bool) -> Result<Vec<Finding>> {
    let mut findings = notes::of_machine(change.remote, &change.from.version, &change.to.version).await?;
    let own = version::own();
    let Some((from, to)) = unknown_step(&own, &change.from.version, &change.to.version) else {
        return Ok(findings);
    };
    let versions = [from, to].map(Version::to_string);
    let mut step = vec!["ask", if from < to { "staged" } else { "current" }, &versions[0], &versions[1]];
    step.extend(with_objects.then_some("--objects"));
    match change
        .remote
        .lines(&step)
        .await
        .and_then(|lines| lines.iter().map(|line| decode(line)).collect::<Result<Vec<_>>>())
    {
        Ok(found) => findings.extend(found),
        // The way back must not depend on the version that it leaves.
        Err(error) => findings.push(Finding {
            stops: from < to,
            note: format!("Xebec {} could not check what the change affects", from.max(to)),
            subject: describe(&error),
        }),
    }
    Ok(findings)
}

/// Runs `xebec check-upgrade` for an older `xebec upgrade`: prints a line of JSON for each finding on this machine, and if `with_objects` is
/// set, in its cluster.
pub async fn answer(from: &Version, to: &Version, with_objects: bool) -> Result<()> {
    let service = Service::configured().next().context("no service of Xebec is installed")?;
    let machine = Machine::local(service)?;
    let remote = Remote { machine: &machine, ssh: "" };
    let mut findings = notes::of_machine(remote, from, to).await?;
    if to < from
        && let Some(obstacle) = way_back::obstacle(remote, to, Some(&service.data_dir()?)).await
    {
        findings.push(Finding { stops: true, note: obstacle.to_owned(), subject: machine.name.clone() });
    }
    if with_objects {
        let client = ClusterAccess::at(&service.data_dir()?).client().await?;
        findings.extend(notes::of_objects(&client, from, to).await?);
        if to < from
            && let Err(error) = features::check_kubernetes(&client, to).await
        {
            let note = format!("Xebec {to} does not suit this cluster");
            findings.push(Finding { stops: true, note, subject: describe(&error) });
        }
    }
    for Finding { stops, note, subject } in findings {
        println!("{}", json!({"stops": stops, "note": note, "subject": subject}));
    }
    Ok(())
}

fn decode(line: &str) -> Result<Finding> {
    let finding: Value = serde_json::from_str(line).with_context(|| format!("it printed {line:?}"))?;
    Ok(Finding {
        stops: finding.flag(&["stops"]),
        note: finding.text(&["note"]).to_owned(),
        subject: finding.text(&["subject"]).to_owned(),
    })
}

/// Returns a paragraph for each note, with those that stop the change last.
fn paragraphs(findings: &[Finding]) -> String {
    let mut notes = BTreeMap::<_, Vec<&str>>::new();
    for Finding { stops, note, subject } in findings {
        notes.entry((*stops, note)).or_default().push(subject);
    }
    let mut text = String::new();
    for ((stops, note), subjects) in notes {
        text += &format!("{}: {note}:\n  {}\n", if stops { "Obstacle" } else { "Note" }, subjects.join("\n  "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_binary_is_asked_about_the_versions_beyond_this_one() {
        let [older, own, later, latest] = [5, 6, 7, 8].map(|minor| Version::new(0, minor, 0));
        assert_eq!(unknown_step(&own, &older, &own), None);
        assert_eq!(unknown_step(&own, &later, &later), None);
        assert_eq!(unknown_step(&own, &older, &later), Some((&own, &later)));
        assert_eq!(unknown_step(&own, &latest, &later), Some((&latest, &later)));
    }

    #[test]
    fn findings_of_a_later_binary_are_grouped_by_their_notes() {
        let lines = [
            r#"{"stops":true,"note":"A","subject":"one","unknown":1}"#,
            r#"{"stops":false,"note":"B","subject":"two"}"#,
            r#"{"stops":true,"note":"A","subject":"three"}"#,
        ];
        let findings = lines.map(|line| decode(line).unwrap());
        assert_eq!(paragraphs(&findings), "Note: B:\n  two\nObstacle: A:\n  one\n  three\n");
    }
}
