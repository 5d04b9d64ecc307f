//! Reconciles one HelmChart: it does nothing, or adopts, installs, upgrades or uninstalls the release.

mod deploy;

use std::collections::BTreeMap;
use std::time::Duration;

use api_client::{Client, EventRecorder, EventType, User, Verb};
use api_machinery::{ObjectExt, Status};
use health::Check;
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::error::ChartError;
use super::guard::{self, Guard};
use super::inputs::{self, Inputs, Source};
use super::program::Helm;
use super::record::{Attempt, INSTALLED_IN, RECORD, Record, is_installed_for};
use super::release::{Release, Revision};
use super::{GROUP, HelmConfig, Key, RESYNC, STARTING, data, k3s, write};
use crate::objects::{self, Api};
use crate::traefik::HOW_TO_ADJUST;
use deploy::Deployment;

const FINALIZER: &str = "xebec.io/helm-uninstall";
/// The annotation that names the controller that manages a HelmChart, in a cluster with several Helm controllers. Xebec ignores a HelmChart
/// on which this annotation names another controller, or that has the annotation `UNMANAGED`.
const MANAGED_BY: &str = "helmcharts.cattle.io/managed-by";
const UNMANAGED: &str = "helmcharts.helm.cattle.io/unmanaged";
const MANAGER: &str = "xebec";
const TRUSTED_NAMESPACE: &str = "kube-system";
/// The fields of a HelmChart that describe the Job in which k3s runs Helm.
const JOB_FIELDS: [&str; 4] = ["jobImage", "backOffLimit", "podSecurityContext", "securityContext"];
const FIRST_RETRY: Duration = Duration::from_secs(5);
const LAST_RETRY: Duration = Duration::from_secs(300);

struct Failure {
    /// A text that identifies the versions of the HelmChart and its HelmChartConfig for which the reconciliation failed. An edit of either
    /// object changes the text, which ends the backoff after the failure.
    version: String,
    delay: Duration,
    retry_at: Instant,
    summary: String,
}

/// The HelmChart controller's state for one leadership term.
pub struct Charts<'a> {
    helm: &'a HelmConfig,
    client: Client,
    api: Api,
    events: EventRecorder,
    check: &'a Check,
    starting: Semaphore,
    failures: Mutex<BTreeMap<Key, Failure>>,
    /// The resourceVersion of each HelmChartConfig that has got an Event because it has no HelmChart.
    unused_configs: Mutex<BTreeMap<Key, String>>,
}

impl<'a> Charts<'a> {
    pub fn new(helm: &'a HelmConfig, client: Client, check: &'a Check) -> Self {
        let (api, events) = (Api::new(client.clone()), EventRecorder::start(client.clone(), "xebec-helm"));
        let starting = Semaphore::new(STARTING);
        Self {
            helm,
            client,
            api,
            events,
            check,
            starting,
            failures: Mutex::default(),
            unused_configs: Mutex::default(),
        }
    }

    pub fn report_crds(&self, written: Result<(), Status>) {
        match written {
            Ok(()) => self.report(),
            Err(status) => self.check.fail(format_args!("cannot write the CRDs of {GROUP}: {}", status.message)),
        }
    }

    fn report(&self) {
        let failures = self.failures.lock();
        self.check.fail_each(failures.iter().map(|((namespace, name), failure)| {
            let fix = format!("`kubectl describe -n {namespace} helmchart/{name}` shows the error");
            (format!("HelmChart {namespace}/{name}: {}", failure.summary), fix)
        }));
    }

    /// Reconciles one HelmChart, and returns the delay after which to retry, if a retry is needed.
    pub async fn sync(&self, key: &Key) -> Option<Duration> {
        let paths = super::crds::PLURALS.map(|plural| path(plural, &key.0, &key.1));
        let Ok((mut chart, config)) = tokio::try_join!(self.api.get_json(&paths[0]), self.api.get_json(&paths[1]))
        else {
            return Some(FIRST_RETRY);
        };
        self.warn_of_unused_config(key, &chart, &config);
        self.restore_finalizer(&mut chart).await;
        let annotations = (is_managed(&chart), chart.annotation(data::MAY_DELETE));
        let version = format!("{} {} {annotations:?} {}", chart.uid(), chart.generation(), config.resource_version());
        let last = self
            .failures
            .lock()
            .get(key)
            .filter(|last| last.version == version)
            .map(|last| (last.delay, last.retry_at));
        if let Some((_, retry_at)) = last.filter(|(_, retry_at)| *retry_at > Instant::now()) {
            return Some(retry_at - Instant::now());
        }
        let error = match self.reconcile(key, &mut chart, &config).await {
            Err(ChartError::Queued) => return Some(super::DEBOUNCE),
            Err(ChartError::Api(status)) if status.is_conflict() => return Some(super::DEBOUNCE),
            outcome => outcome.err(),
        };
        if let Some(error) = &error
            && let Ok(true) = self.set_status(&mut chart, "Failed", &error.to_string(), None).await
        {
            self.record(&chart, EventType::Warning, "Failed", error.summary());
        }
        // A tenant's HelmChart that is refused is no problem of the cluster, unlike a manifest's. The resync notices a new permission.
        let is_of_manifest = chart.annotation(objects::ANNOTATION).is_some();
        let failure = error.filter(|error| is_of_manifest || !matches!(error, ChartError::Forbidden(_))).map(|error| {
            let longest = match error {
                ChartError::Helm(_) | ChartError::Timeout(_) | ChartError::WouldDelete { .. } => LAST_RETRY,
                ChartError::HookRuns(_) => FIRST_RETRY,
                _ => RESYNC,
            };
            let delay = last.map_or(FIRST_RETRY, |(delay, _)| longest.min(2 * delay));
            Failure { version, delay, retry_at: Instant::now() + delay, summary: error.summary() }
        });
        let delay = failure.as_ref().map(|failure| failure.delay);
        match failure {
            Some(failure) => self.failures.lock().insert(key.clone(), failure),
            None => self.failures.lock().remove(key),
        };
        self.report();
        delay
    }

    /// Records one Event for each version of a HelmChartConfig that has no HelmChart.
    fn warn_of_unused_config(&self, key: &Key, chart: &Value, config: &Value) {
        let mut unused = self.unused_configs.lock();
        let version = config.resource_version();
        if config.is_null() || !chart.is_null() {
            unused.remove(key);
        } else if unused.insert(key.clone(), version.to_owned()).as_deref() != Some(version) {
            let (namespace, name) = key;
            let advice = if name == "traefik" { HOW_TO_ADJUST } else { "both need the same name and namespace" };
            let message = format!("it has no effect, because there is no HelmChart {namespace}/{name}; {advice}");
            self.record(config, EventType::Warning, "HelmChartNotFound", message);
        }
    }

    /// Puts back the finalizer that `kubectl replace` has removed. If that fails, so does the next `save`, which reports it.
    async fn restore_finalizer(&self, chart: &mut Value) {
        let has_lost_it = chart["status"][INSTALLED_IN].is_string() && !has_finalizer(chart);
        if has_lost_it && is_managed(chart) && !chart.is_being_deleted() {
            let _ = self.patch(chart, "", json!({"metadata": with_finalizer(chart)})).await;
        }
    }

    /// Takes the permit to start Helm. It does not wait, because that would hold a worker, and what it has read would be outdated.
    fn turn(&self) -> Result<SemaphorePermit<'_>, ChartError> {
        self.starting.try_acquire().map_err(|_| ChartError::Queued)
    }

    async fn reconcile(&self, key: &Key, chart: &mut Value, config: &Value) -> Result<(), ChartError> {
        if is_managed(chart) {
            match (chart.is_being_deleted(), self.is_permitted(chart).await?) {
                (false, true) => return self.install(chart, config).await,
                (false, false) => return Err(ChartError::Forbidden(chart.namespace().to_owned())),
                (true, true) => self.uninstall(chart).await?,
                (true, false) => {}
            }
            k3s::delete_binding(&self.api, chart).await?;
        }
        guard::remove(&self.api, key).await?;
        if has_finalizer(chart) {
            let metadata = json!({"resourceVersion": chart.resource_version(), "finalizers": other_finalizers(chart)});
            self.patch(chart, "", json!({"metadata": metadata})).await?;
        }
        Ok(())
    }

    /// Returns whether the HelmChart may be installed. That is the case if it is in `kube-system`, or if the user that Helm impersonates
    /// for it has all permissions in the cluster. Nothing less is accepted because Helm runs on a master, with access to that master's
    /// files and network, so a more limited role would not confine the chart anyway.
    async fn is_permitted(&self, chart: &Value) -> Result<bool, Status> {
        if chart.namespace() == TRUSTED_NAMESPACE {
            return Ok(true);
        }
        let User { name, groups } = user(chart);
        let spec =
            json!({"user": name, "groups": groups, "resourceAttributes": {"verb": "*", "group": "*", "resource": "*"}});
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec});
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews".to_owned();
        Ok(write(&self.client, Verb::Post, path, review).await?.flag(&["status", "allowed"]))
    }

    fn helm_for<'h>(&'h self, chart: &Value, release: &'h Release) -> Result<Helm<'h>, ChartError> {
        Helm::new(self.helm, &self.api, release, user(chart), inputs::timeout(chart)?)
    }

    fn guard<'g>(&'g self, chart: &Value, release: &'g Release) -> Guard<'g> {
        Guard::new(&self.client, &self.api, chart, release)
    }

    async fn install(&self, chart: &mut Value, config: &Value) -> Result<(), ChartError> {
        let (release, source) = (Release::of(chart), Source::of(&chart["spec"])?);
        let inputs = Inputs::gather(&self.api, chart, config).await?;
        let was_guarded = self.guard(chart, &release).ensure().await?;
        let current = release.current(&self.api).await?;
        let status = current.as_ref().map(Revision::status);
        self.end_job_of_k3s(chart, &release).await?;
        let known = Record::of(chart, &release);
        let is_from_k3s = known.is_none() && !chart.text(&["status", "jobName"]).is_empty();
        if let Some(known) = known.clone().filter(|known| known.verified && !was_guarded) {
            self.save(chart, &Record { verified: false, ..known }).await?;
        }
        let has_begun = known.as_ref().is_some_and(|known| known.digest.is_empty());
        let (mut record, digest) = (known.unwrap_or_default(), inputs.digest());
        // A saved copy of the HelmChart brings an earlier record back, together with its spec. It cannot bring the status back.
        let is_deployed =
            record.digest == digest && chart["status"]["digest"].as_str().is_none_or(|last| last == digest);
        record.storage = release.collection();
        record.created |= current.is_none() || is_from_k3s || is_installed_for(chart, &release);
        record.verified &= was_guarded;
        // An attempt of version 0.6 counts as one with the present inputs.
        if has_begun && record.attempt.is_none() {
            record.attempt = Some(Attempt::new(&digest, release.last_number(&self.api).await?, chart, config));
            self.save(chart, &record).await?;
        }
        let attempt = record.attempt.as_ref().filter(|own| own.is_current(&digest, chart, config));
        let is_overtaken = attempt.is_some_and(|own| current.as_ref().and_then(Revision::number) > Some(own.revision));
        if is_from_k3s && status == Some("deployed") {
            let message = "adopted the release that k3s installed, without an upgrade";
            self.record(chart, EventType::Normal, "Adopted", message.into());
        } else if is_overtaken {
            return Err(ChartError::Overtaken(status.unwrap_or_default().to_owned()));
        } else if current.is_none() || !is_deployed {
            if status == Some("failed") && setting(chart, config, "failurePolicy") == "abort" {
                return Err(ChartError::Aborted);
            }
            // The download may take minutes.
            if status != Some("deployed") && chart["status"]["conditions"][0]["status"] == "True" {
                self.set_status(chart, "Progressing", "", None).await?;
            }
            let deployment = Deployment { release: &release, current, source, inputs, has_begun };
            self.deploy(chart, config, deployment, &mut record).await?;
            self.record_deployment(chart, &release);
        } else if status != Some("deployed") {
            return Err(ChartError::NotDeployed(status.unwrap_or_default().to_owned()));
        }
        (record.digest, record.attempt) = (digest, None);
        record.dropped = data::existing(&self.client, record.dropped).await;
        self.save(chart, &record).await?;
        self.set_status(chart, "Deployed", &data::describe_kept(&record.dropped), Some(&record.digest)).await?;
        Ok(())
    }

    /// Takes over from a Job of k3s that has not applied the HelmChart yet. Its release is then upgraded, and not just adopted.
    async fn end_job_of_k3s(&self, chart: &mut Value, release: &Release) -> Result<(), Status> {
        if Record::of(chart, release).is_none()
            && let Some((path, job)) = k3s::unfinished_job(&self.api, chart).await?
        {
            let record =
                Record { storage: release.collection(), created: true, digest: "k3s".into(), ..Record::default() };
            self.save(chart, &record).await?;
            self.api.delete(path, job.uid()).await?;
        }
        Ok(())
    }

    fn record_deployment(&self, chart: &Value, release: &Release) {
        let message = format!("deployed the release in the namespace {}", release.namespace);
        self.record(chart, EventType::Normal, "Deployed", message);
        for field in JOB_FIELDS {
            if !chart["spec"][field].is_null() {
                let message = format!("spec.{field} has no effect: helm does not run in a Job");
                self.record(chart, EventType::Warning, "FieldIgnored", message);
            }
        }
    }

    async fn uninstall(&self, chart: &Value) -> Result<(), ChartError> {
        let release = Release::of(chart);
        let record = Record::of(chart, &release).unwrap_or_default();
        if !is_installed_for(chart, &release) {
            let message = "nothing was uninstalled, because this HelmChart has not installed a release";
            self.record(chart, EventType::Normal, "UninstallSkipped", message.into());
        } else if let Some(current) = release.current(&self.api).await? {
            let turn = self.turn()?;
            let (helm, guard) = (self.helm_for(chart, &release)?, self.guard(chart, &release));
            if !(guard.ensure().await? && record.verified) {
                guard.verify_records(&helm).await?;
            }
            if let Some(data) = data::of(&self.client, &helm, &current).await?.first() {
                return Err(ChartError::HeldBack {
                    object: data.id.to_string(),
                    reason: data.reason.text(),
                    command: release.command("uninstall"),
                });
            }
            drop(turn);
            helm.uninstall().await?;
            self.record(chart, EventType::Normal, "Uninstalled", "uninstalled the release".into());
        }
        Ok(())
    }

    async fn save(&self, chart: &mut Value, record: &Record) -> Result<(), Status> {
        let text = json!(record).to_string();
        if has_finalizer(chart) && chart.annotation(RECORD) == Some(&text) {
            return Ok(());
        }
        let mut metadata = if has_finalizer(chart) { json!({"uid": chart.uid()}) } else { with_finalizer(chart) };
        metadata["annotations"] = json!({RECORD: text, MANAGED_BY: MANAGER});
        self.patch(chart, "", json!({"metadata": metadata})).await
    }

    /// Sets the HelmChart's status, and returns whether it has changed. `digest` is the record's, if that is known to be right.
    async fn set_status(
        &self,
        chart: &mut Value,
        reason: &str,
        message: &str,
        digest: Option<&str>,
    ) -> Result<bool, Status> {
        let truth = |is_true| if is_true { "True" } else { "False" };
        let generation = chart.generation();
        let mut status = json!({"conditions": [
            {"type": "Ready", "status": truth(reason == "Deployed"), "reason": reason, "observedGeneration": generation},
            {"type": "Failed", "status": truth(reason == "Failed"), "message": message, "observedGeneration": generation},
        ]});
        if reason == "Deployed" && !message.is_empty() {
            status["conditions"][0]["message"] = std::mem::replace(&mut status["conditions"][1]["message"], "".into());
        }
        status["digest"] = digest.map_or_else(|| chart["status"]["digest"].clone(), Value::from);
        let release = Release::of(chart);
        status[INSTALLED_IN] = is_installed_for(chart, &release).then(|| release.collection()).into();
        if ["conditions", "digest", INSTALLED_IN].iter().all(|field| chart["status"][field] == status[field]) {
            return Ok(false);
        }
        // Until the adoption is recorded, the name of k3s' Job tells who installed the release.
        if chart.annotation(RECORD).is_some() {
            status["jobName"] = Value::Null;
        }
        self.patch(chart, "/status", json!({"status": status})).await?;
        Ok(true)
    }

    async fn patch(&self, chart: &mut Value, subresource: &str, patch: Value) -> Result<(), Status> {
        let path = path("helmcharts", chart.namespace(), chart.name()) + subresource;
        let generation = chart.generation();
        *chart = write(&self.client, Verb::Patch, path, patch).await?;
        // The status must not claim an edit that was made while Helm ran.
        chart["metadata"]["generation"] = generation.into();
        Ok(())
    }

    fn record(&self, chart: &Value, event_type: EventType, reason: &str, message: String) {
        let reference = ObjectReference {
            api_version: Some(chart.api_version().into()),
            kind: Some(chart.kind().into()),
            namespace: Some(chart.namespace().into()),
            name: Some(chart.name().into()),
            uid: Some(chart.uid().into()),
            ..ObjectReference::default()
        };
        self.events.record_about(reference, event_type, reason, message);
    }
}

fn path(plural: &str, namespace: &str, name: &str) -> String {
    format!("/apis/{GROUP}/v1/namespaces/{namespace}/{plural}/{name}")
}

fn is_managed(chart: &Value) -> bool {
    !chart.is_null()
        && chart.annotation(UNMANAGED).is_none()
        && chart.annotation(MANAGED_BY).is_none_or(|name| name == MANAGER)
}

fn has_finalizer(chart: &Value) -> bool {
    chart.finalizers().any(|name| name == FINALIZER)
}

/// Returns the metadata of a patch that adds the finalizer.
fn with_finalizer(chart: &Value) -> Value {
    let finalizers = Value::from_iter(chart.finalizers().chain([FINALIZER]));
    json!({"resourceVersion": chart.resource_version(), "finalizers": finalizers})
}

fn other_finalizers(chart: &Value) -> Value {
    chart.finalizers().filter(|name| *name != FINALIZER).collect()
}

/// Returns the user that Helm impersonates for a HelmChart. The user has the name of the service account that k3s creates for the HelmChart
/// and binds to cluster-admin. A HelmChart that was imported from k3s thus keeps its permissions.
fn user(chart: &Value) -> User {
    let namespace = chart.namespace();
    let mut groups = vec![format!("xebec:helm:{namespace}"), "system:authenticated".into()];
    groups.extend((namespace == TRUSTED_NAMESPACE).then(|| "system:masters".into()));
    User { name: format!("system:serviceaccount:{namespace}:helm-{}", chart.name()), groups }
}

/// Returns a field's value from the HelmChartConfig if it is set there, and otherwise from the HelmChart.
fn setting<'a>(chart: &'a Value, config: &'a Value, field: &str) -> &'a Value {
    config["spec"].get(field).unwrap_or(&chart["spec"][field])
}
