//! One attempt to install or upgrade a release: what must hold before Helm runs, and what is recorded around it.

use std::pin::pin;
use std::time::Duration;

use api_client::EventType;
use api_machinery::{ObjectExt, Timestamp};
use serde_json::Value;
use tokio::sync::SemaphorePermit;

use super::{Charts, setting};
use crate::helm::data::{self, DataObject};
use crate::helm::error::ChartError;
use crate::helm::hooks;
use crate::helm::inputs::{Inputs, Source};
use crate::helm::program::{Helm, Operation};
use crate::helm::record::{Attempt, Record};
use crate::helm::release::{Release, Revision};

/// What one run of Helm starts from.
pub struct Deployment<'a> {
    pub release: &'a Release,
    pub current: Option<Revision>,
    pub source: Source,
    pub inputs: Inputs,
    /// Whether an earlier attempt has not succeeded.
    pub has_begun: bool,
}

impl Charts<'_> {
    /// Runs Helm, and keeps the attempt in `record` and in the HelmChart.
    pub(super) async fn deploy(
        &self,
        chart: &mut Value,
        config: &Value,
        Deployment { release, current, source, mut inputs, has_begun }: Deployment<'_>,
        record: &mut Record,
    ) -> Result<(), ChartError> {
        let turn = self.turn()?;
        let (helm, digest) = (self.helm_for(chart, release)?, inputs.digest());
        if !record.verified {
            self.guard(chart, release).verify_records(&helm).await?;
            record.verified = true;
        }
        let last = release.last_number(&self.api).await?;
        let attempt = record.attempt.as_ref().filter(|attempt| has_begun && last <= attempt.revision);
        let is_retry = attempt.is_some_and(|attempt| attempt.digest == digest);
        let operation = self.prepare(release, current.as_ref(), attempt.is_some(), helm.timeout).await?;
        let failed = match &record.attempt {
            Some(own) => release.unfinished(&self.api, own.revision).await?,
            None => None,
        };
        if let Some(failed) = &failed {
            // The master that ran Helm may have stopped before it could do so.
            self.note_data(chart, &helm, None, record).await;
            hooks::wait(&self.client, &helm, failed, !is_retry).await?;
        }
        let upgraded = current.as_ref().filter(|_| operation == Operation::Upgrade);
        inputs.upgrade_flags.extend(apply_flags(&helm, chart, config, upgraded).await?);
        helm.download(source, &inputs).await?;
        let base = if operation == Operation::Upgrade { release.base(&self.api).await? } else { None };
        let protected = match &base {
            Some(base) => data::prepare_upgrade(&self.client, &helm, chart, base, &inputs).await?,
            None => Vec::new(),
        };
        if release.last_number(&self.api).await? != last {
            return Err(ChartError::Superseded);
        }
        let deployed = base.filter(|base| base.status() == "deployed").and_then(|base| base.number());
        let (number, repeated) = (last + 1, failed.filter(|_| is_retry && deployed.is_some()));
        (record.digest, record.attempt) = (String::new(), Some(Attempt::new(&digest, number, chart, config)));
        self.save(chart, record).await?;
        if !has_begun {
            self.set_status(chart, "Progressing", "", Some("")).await?;
        }
        let outcome = self.run(&helm, operation, &inputs, number, repeated, turn).await;
        self.note_data(chart, &helm, outcome.is_ok().then_some(protected), record).await;
        if outcome.is_err() {
            // Helm may have failed before it wrote a revision, and the next one is then the owner's.
            let written = release.last_number(&self.api).await?.min(number);
            record.attempt = Some(Attempt::new(&digest, written, chart, config));
            self.save(chart, record).await?;
        }
        match (outcome, deployed) {
            (Err(ChartError::Helm(message)), Some(deployed)) => Err(ChartError::Helm(format!(
                "{message}; to return to the deployed revision, run `{} {deployed}`",
                release.command("rollback")
            ))),
            (outcome, _) => outcome,
        }
    }

    /// Has Helm write the revision `number`. Once that exists, another HelmChart gets the `turn`, and the record of the `repeated` attempt
    /// is deleted: `helm rollback` without a number goes back by one, and would report success with the values that have failed.
    async fn run(
        &self,
        helm: &Helm<'_>,
        operation: Operation,
        inputs: &Inputs,
        number: u64,
        repeated: Option<Revision>,
        turn: SemaphorePermit<'_>,
    ) -> Result<(), ChartError> {
        let release = helm.release;
        let deployment = async {
            let mut deployment = pin!(helm.deploy(operation, inputs));
            let early = tokio::select! {
                outcome = &mut deployment => Some(outcome),
                () = release.reaches(&self.api, number) => None,
            };
            drop(turn);
            if let Some(repeated) = repeated
                && release.last_number(&self.api).await.is_ok_and(|last| last == number)
            {
                // Helm may still run, and an error must not end it.
                let _ = repeated.delete(&self.api).await;
            }
            match early {
                Some(outcome) => outcome,
                None => deployment.await,
            }
        };
        tokio::select! {
            outcome = deployment => outcome,
            // After its hooks, Helm would apply its objects over the owner's rollback.
            () = release.reaches(&self.api, number + 1) => Err(ChartError::Superseded),
        }
    }

    /// Protects the new revision's data from the owner's rollback, and records which of the `protected` objects a successful upgrade has
    /// dropped. Helm's outcome stands even if this fails.
    async fn note_data(&self, chart: &Value, helm: &Helm<'_>, protected: Option<Vec<DataObject>>, record: &mut Record) {
        let noted = async {
            let Some(new) = helm.release.current(&self.api).await? else {
                return Ok(());
            };
            if let Some(protected) = protected {
                let present = new.objects(helm).await?;
                let dropped =
                    Vec::from_iter(protected.into_iter().map(|old| old.id).filter(|id| !data::is_among(id, &present)));
                if !dropped.is_empty() {
                    self.record(chart, EventType::Warning, "DataKept", data::describe_kept(&dropped));
                }
                record.dropped.retain(|id| !data::is_among(id, &present) && !dropped.contains(id));
                record.dropped.extend(dropped);
            }
            data::protect_from_rollback(&self.client, helm, &new).await
        };
        if let Err(error) = noted.await {
            tracing::warn!(
                "HelmChart {}/{}: cannot mark its data: {}",
                chart.namespace(),
                chart.name(),
                error.summary()
            );
        }
    }

    /// Returns the next Helm operation for the release. It first marks an interrupted operation as failed. `has_begun` is true if this
    /// controller started the last operation.
    async fn prepare(
        &self,
        release: &Release,
        current: Option<&Revision>,
        has_begun: bool,
        timeout: Duration,
    ) -> Result<Operation, ChartError> {
        let was_deployed = release.was_deployed(&self.api).await?;
        let Some(current) = current else {
            return Ok(if was_deployed { Operation::Upgrade } else { Operation::Install });
        };
        // Helm waits for hooks before and after its writes.
        let is_overdue = current.age(Timestamp::now()) > 2 * timeout;
        match current.status() {
            "deployed" | "failed" => {}
            "pending-install" | "pending-upgrade" if has_begun => current.mark_failed(&self.client).await?,
            _ if is_overdue => current.mark_failed(&self.client).await?,
            status => return Err(ChartError::Busy(status.to_owned())),
        }
        if !was_deployed {
            release.prune_failed(&self.api, current).await?;
            return Ok(Operation::Install);
        }
        Ok(Operation::Upgrade)
    }
}

/// Returns Helm's flags for server-side apply. Only Helm 4 has them. `--force-conflicts` is added only with server-side apply, because Helm
/// rejects it otherwise.
async fn apply_flags(
    helm: &Helm<'_>,
    chart: &Value,
    config: &Value,
    current: Option<&Revision>,
) -> Result<Vec<String>, ChartError> {
    let mut chosen = setting(chart, config, "serverSide").as_str().filter(|word| *word != "auto");
    let is_forced = setting(chart, config, "forceConflicts") == true;
    // As in k3s. The fields of the former owner would be conflicts.
    if chosen.is_none() && !is_forced && chart.flag(&["spec", "takeOwnership"]) && helm.has_server_side_apply().await? {
        chosen = Some("false");
    }
    let is_server_side = match (chosen, current) {
        (Some(word), _) => word == "true",
        (None, Some(current)) => current.content()?["apply_method"] == "ssa",
        (None, None) => true,
    };
    let force = (is_server_side && is_forced).then(|| "--force-conflicts".to_owned());
    Ok(chosen.map(|word| format!("--server-side={word}")).into_iter().chain(force).collect())
}
