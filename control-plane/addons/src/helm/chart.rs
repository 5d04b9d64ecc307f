//! Reconciles one HelmChart: it does nothing, or adopts, installs, upgrades or uninstalls the release.

use std::collections::BTreeMap;
use std::time::Duration;

use api_client::{Client, EventRecorder, EventType, User, Verb};
use api_machinery::{ObjectExt, Status, Timestamp};
use health::Check;
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::error::ChartError;
use super::guard::{self, Guard};
use super::inputs::{self, Inputs, Source};
use super::program::{Helm, Operation};
use super::release::{Release, Revision};
use super::{GROUP, HelmConfig, Key, RESYNC, data, hooks, write};
use crate::objects::{self, Api};
use crate::traefik::HOW_TO_ADJUST;

const FINALIZER: &str = "xebec.io/helm-uninstall";
/// The annotation that holds Xebec's `Record` of a HelmChart's release, such as where Helm stores it and whether it was installed for
/// this HelmChart.
pub const RECORD: &str = "xebec.io/helm-release";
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

/// The controller's record of what it has done for a HelmChart. It is stored apart from the Helm release, because the release's namespace
/// may belong to a tenant.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The API path of the collection in which Helm stores the release's revisions.
    storage: String,
    /// Whether the release was installed for this HelmChart, by Xebec or by k3s.
    created: bool,
    /// The digest of the Helm arguments and files with which the release was last deployed. It is empty from the start of an upgrade until
    /// the upgrade has succeeded.
    digest: String,
    /// Whether the records in which Helm stores the release can be trusted. This is the case if they were checked to name only objects that
    /// belong to the release, and only administrators have been able to write them since that check.
    verified: bool,
    /// The last attempt, until one has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<Attempt>,
    /// The data objects that the last upgrade has dropped, and that have stayed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kept: Vec<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Attempt {
    /// The digest of its inputs.
    digest: String,
    /// The last revision that it can have written. A later one is the owner's.
    revision: u64,
    /// The generations of the HelmChart and its HelmChartConfig. The owner's revision stays until one of them is edited.
    #[serde(default)]
    generations: [i64; 2],
}

impl Attempt {
    fn new(digest: &str, revision: u64, chart: &Value, config: &Value) -> Self {
        Self { digest: digest.to_owned(), revision, generations: [chart, config].map(Value::generation) }
    }

    /// Returns whether the inputs are still those of this attempt, and neither object has been edited since.
    fn is_current(&self, digest: &str, chart: &Value, config: &Value) -> bool {
        *self == Self::new(digest, self.revision, chart, config)
    }
}

impl Record {
    fn of(chart: &Value, release: &Release) -> Option<Self> {
        let record: Self = serde_json::from_str(chart.annotation(RECORD)?).ok()?;
        (record.storage == release.collection()).then_some(record)
    }
}

/// What one run of Helm starts from.
struct Deployment<'a> {
    release: &'a Release,
    current: Option<Revision>,
    source: Source,
    inputs: Inputs,
    /// Whether an earlier attempt has not succeeded.
    has_begun: bool,
}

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
    failures: Mutex<BTreeMap<Key, Failure>>,
    /// The resourceVersion of each HelmChartConfig that has got an Event because it has no HelmChart.
    unused_configs: Mutex<BTreeMap<Key, String>>,
}

impl<'a> Charts<'a> {
    pub fn new(helm: &'a HelmConfig, client: Client, check: &'a Check) -> Self {
        let (api, events) = (Api::new(client.clone()), EventRecorder::start(client.clone(), "xebec-helm"));
        Self { helm, client, api, events, check, failures: Mutex::default(), unused_configs: Mutex::default() }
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
        let version =
            format!("{} {} {} {}", chart.uid(), chart.generation(), is_managed(&chart), config.resource_version());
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
                ChartError::Helm(_) | ChartError::Timeout(_) => LAST_RETRY,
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

    async fn reconcile(&self, key: &Key, chart: &mut Value, config: &Value) -> Result<(), ChartError> {
        if is_managed(chart) {
            match (chart.is_being_deleted(), self.is_permitted(chart).await?) {
                (false, true) => return self.install(chart, config).await,
                (false, false) => return Err(ChartError::Forbidden(chart.namespace().to_owned())),
                (true, true) => self.uninstall(chart).await?,
                (true, false) => {}
            }
        }
        guard::remove(&self.api, key).await?;
        if chart.finalizers().any(|name| name == FINALIZER) {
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

    fn guard<'g>(&'g self, chart: &Value, release: &'g Release) -> Guard<'g> {
        Guard::new(&self.client, &self.api, chart, release)
    }

    async fn install(&self, chart: &mut Value, config: &Value) -> Result<(), ChartError> {
        let (release, source) = (Release::of(chart), Source::of(&chart["spec"])?);
        let inputs = Inputs::gather(&self.api, chart, config).await?;
        let was_guarded = self.guard(chart, &release).ensure().await?;
        let current = release.current(&self.api).await?;
        let status = current.as_ref().map(Revision::status);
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
        record.created |= current.is_none() || is_from_k3s;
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
            let deployment = Deployment { release: &release, current, source, inputs, has_begun };
            self.deploy(chart, config, deployment, &mut record).await?;
            self.record_deployment(chart, &release);
        }
        (record.digest, record.attempt) = (digest, None);
        self.save(chart, &record).await?;
        let message = if record.kept.is_empty() { String::new() } else { kept_message(&record.kept) };
        self.set_status(chart, "Deployed", &message, Some(&record.digest)).await?;
        Ok(())
    }

    /// Runs Helm, and keeps the attempt in `record` and in the HelmChart.
    async fn deploy(
        &self,
        chart: &mut Value,
        config: &Value,
        Deployment { release, current, source, mut inputs, has_begun }: Deployment<'_>,
        record: &mut Record,
    ) -> Result<(), ChartError> {
        let (timeout, digest) = (inputs::timeout(chart)?, inputs.digest());
        let helm = Helm::new(self.helm, release, user(chart), timeout)?;
        if !record.verified {
            self.guard(chart, release).verify_records().await?;
            record.verified = true;
        }
        let last = release.last_number(&self.api).await?;
        let attempt = record.attempt.as_ref().filter(|attempt| has_begun && last <= attempt.revision);
        let operation = self.prepare(release, current.as_ref(), attempt.is_some(), timeout).await?;
        if let Some(own) = record.attempt.as_ref().map(|own| own.revision)
            && let Some(failed) = release.unfinished(&self.api, own).await?
        {
            hooks::wait(&self.client, &failed, attempt.is_none_or(|attempt| attempt.digest != digest)).await?;
        }
        let base = if operation == Operation::Upgrade { release.base(&self.api).await? } else { None };
        let protected = match &base {
            Some(base) => data::protect(&self.client, base).await?,
            None => Vec::new(),
        };
        let upgraded = current.as_ref().filter(|_| operation == Operation::Upgrade);
        inputs.upgrade_flags.extend(apply_flags(chart, config, upgraded)?);
        (record.digest, record.attempt) = (String::new(), Some(Attempt::new(&digest, last + 1, chart, config)));
        self.save(chart, record).await?;
        if !has_begun {
            self.set_status(chart, "Progressing", "", Some("")).await?;
        }
        let deployed = tokio::select! {
            deployed = helm.deploy(operation, source, &inputs) => deployed,
            // After its hooks, Helm would apply its objects over the owner's rollback.
            () = release.reaches(&self.api, last + 2) => Err(ChartError::Superseded),
        };
        if let Err(error) = deployed {
            // Helm may have failed before it wrote a revision, and the next one is then the owner's.
            let written = release.last_number(&self.api).await?.min(last + 1);
            record.attempt = Some(Attempt::new(&digest, written, chart, config));
            self.save(chart, record).await?;
            return Err(error);
        }
        // The upgrade has succeeded, even if this cannot be found out.
        let new = release.current(&self.api).await.ok().flatten();
        record.kept = new.and_then(|new| data::dropped(&protected, &new).ok()).unwrap_or_default();
        if !record.kept.is_empty() {
            self.record(chart, EventType::Warning, "DataKept", kept_message(&record.kept));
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

    async fn uninstall(&self, chart: &Value) -> Result<(), ChartError> {
        let release = Release::of(chart);
        let record = Record::of(chart, &release).unwrap_or_default();
        if !record.created {
            let message = "nothing was uninstalled, because this HelmChart has not installed a release";
            self.record(chart, EventType::Normal, "UninstallSkipped", message.into());
        } else if let Some(current) = release.current(&self.api).await? {
            let guard = self.guard(chart, &release);
            if !(guard.ensure().await? && record.verified) {
                guard.verify_records().await?;
            }
            if let Some(data) = current.data_objects(&self.client).await?.first() {
                let driver = if release.driver == "secret" { "" } else { "HELM_DRIVER=configmap " };
                return Err(ChartError::HeldBack {
                    object: data.id.to_string(),
                    reason: data.reason.text(),
                    command: format!("{driver}helm uninstall -n {} {}", release.namespace, release.name),
                });
            }
            Helm::new(self.helm, &release, user(chart), inputs::timeout(chart)?)?.uninstall().await?;
            self.record(chart, EventType::Normal, "Uninstalled", "uninstalled the release".into());
        }
        Ok(())
    }

    async fn save(&self, chart: &mut Value, record: &Record) -> Result<(), Status> {
        let text = json!(record).to_string();
        let mut metadata = json!({"uid": chart.uid(), "annotations": {RECORD: text, MANAGED_BY: MANAGER}});
        if !chart.finalizers().any(|name| name == FINALIZER) {
            metadata["finalizers"] = chart.finalizers().chain([FINALIZER]).collect();
            metadata["resourceVersion"] = chart.resource_version().into();
        } else if chart.annotation(RECORD) == Some(&text) {
            return Ok(());
        }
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
        if ["conditions", "digest"].iter().all(|field| chart["status"][field] == status[field]) {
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

fn kept_message(kept: &[String]) -> String {
    format!("the chart no longer has these, which stay because they may hold data: {}", kept.join(", "))
}

fn path(plural: &str, namespace: &str, name: &str) -> String {
    format!("/apis/{GROUP}/v1/namespaces/{namespace}/{plural}/{name}")
}

fn is_managed(chart: &Value) -> bool {
    !chart.is_null()
        && chart.annotation(UNMANAGED).is_none()
        && chart.annotation(MANAGED_BY).is_none_or(|name| name == MANAGER)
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

/// Returns Helm's flags for server-side apply. Only Helm 4 has them. `--force-conflicts` is added only with server-side apply, because Helm
/// rejects it otherwise.
fn apply_flags(chart: &Value, config: &Value, current: Option<&Revision>) -> Result<Vec<String>, ChartError> {
    let chosen = setting(chart, config, "serverSide").as_str().filter(|word| *word != "auto");
    let is_server_side = match (chosen, current) {
        (Some(word), _) => word == "true",
        (None, Some(current)) => current.content()?["apply_method"] == "ssa",
        (None, None) => true,
    };
    let force =
        (is_server_side && setting(chart, config, "forceConflicts") == true).then(|| "--force-conflicts".to_owned());
    Ok(chosen.map(|word| format!("--server-side={word}")).into_iter().chain(force).collect())
}
