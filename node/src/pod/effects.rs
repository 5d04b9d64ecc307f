//! Executes the actions of `decide`: volumes and containers.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_container.go`.

use std::path::Path;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::jiff;

use super::actions::{Action, KillReason};
use super::backoff::Backoff;
use super::ephemeral;
use super::error::ConfigError;
use super::images::Images;
use super::mounts::{self, Mounts};
use super::observed::{Container as Seen, State, Waiting};
use super::restart_all;
use super::sandbox::Isolation;
use super::spec;
use super::worker::{Worker, unless_stopping};
use crate::images::pull::ImageRequest;
use crate::kuberuntime::container_config::{Inputs, container_config, log_path};
use crate::kuberuntime::env::{Sources, environment};
use crate::kuberuntime::{hooks, logs};

/// Wait before a container that could not be created is tried again, as the kubelet's.
pub(super) const CREATE_RETRY: SignedDuration = SignedDuration::from_secs(10);
/// Wait after a container that never started could not be removed.
const UNSTARTED_RETRY: SignedDuration = SignedDuration::from_secs(1);
/// A container that did not start: what its status says, the event, and when to try again.
pub(super) struct StartError {
    pub(super) waiting: Waiting,
    pub(super) event: String,
    pub(super) retry_at: Timestamp,
}

impl StartError {
    fn config(error: impl std::error::Error) -> StartError {
        StartError::new("CreateContainerConfigError", error.to_string())
    }

    pub(super) fn new(reason: &str, message: String) -> StartError {
        let waiting = Waiting {
            reason: reason.into(),
            message: message.clone(),
        };
        StartError {
            waiting,
            event: format!("Error: {message}"),
            retry_at: Timestamp::now() + CREATE_RETRY,
        }
    }
}

impl Worker {
    /// Takes the steps; true if something was done.
    pub(super) async fn effects(&mut self, pod: &Arc<Pod>, steps: Vec<Action>) -> bool {
        let mut acted = false;
        for step in steps {
            if self.desired.borrow().stopping() {
                return true;
            }
            acted |= match step {
                Action::CreateSandbox { attempt } => {
                    let devices = unless_stopping(self.desired.clone(), self.prepare_devices(pod));
                    devices.await == Some(true) && self.create_sandbox(pod, attempt).await
                }
                Action::StopSandbox { id } => {
                    let stopped = self.shared.cri.stop_sandbox(&id).await;
                    self.report_result("stop the sandbox", stopped)
                        && self.observed.stopped.insert(id)
                }
                Action::RemoveSandbox { id } => self.report_result(
                    "remove the sandbox",
                    self.shared.cri.remove_sandbox(&id).await,
                ),
                Action::RemoveContainer { id } => self.remove_container(pod, &id).await,
                Action::Kill {
                    id,
                    name,
                    reason,
                    message,
                } => self.kill_to_restart(pod, id, &name, reason, &message).await,
                Action::Resize => self.resize(pod).await,
                Action::Start {
                    name,
                    restart_count,
                    crashed_at,
                } => {
                    let start = self.start(pod, &name, restart_count, crashed_at);
                    let started = start.await;
                    // One at a time: the status reports each as soon as it runs. But those that restart together start together.
                    if !restart_all::has_rule(pod) {
                        return started || acted;
                    }
                    started
                }
                Action::Hold { .. } | Action::Finish => false,
            };
        }
        acted
    }

    /// The restart is decided before the kill: a hung process may well exit with 0 on SIGTERM.
    async fn kill_to_restart(
        &mut self,
        pod: &Pod,
        id: String,
        name: &str,
        reason: KillReason,
        message: &str,
    ) -> bool {
        let restarts =
            spec::container(pod, name).is_some_and(|c| spec::restarts_when_unhealthy(pod, c));
        match reason {
            KillReason::Changed => self.observed.replaced.insert(id.clone()),
            KillReason::LivenessProbe | KillReason::StartupProbe if restarts => {
                self.observed.unhealthy.insert(id.clone())
            }
            _ => false,
        };
        let grace = self.grace(pod, name, reason);
        let kill = self.kill(pod, &id, name, grace, message);
        unless_stopping(self.desired.clone(), kill).await != Some(false)
    }

    fn report_result(&self, what: &str, result: Result<(), tonic::Status>) -> bool {
        if let Err(error) = &result {
            tracing::warn!(%error, "failed to {what}");
        }
        result.is_ok()
    }

    async fn start(
        &mut self,
        pod: &Arc<Pod>,
        name: &str,
        restart_count: u32,
        crashed_at: Option<Timestamp>,
    ) -> bool {
        let Some(container) = spec::any_container(pod, name) else {
            return false;
        };
        if let Some(event) = crashed_at {
            let next = Backoff::next(
                self.observed.backoff.get(name).copied(),
                event,
                Timestamp::now(),
            );
            self.observed.backoff.insert(name.into(), next);
        }
        if let Some(task) = &self.volumes {
            if restart_count > 0 {
                task.refresh(pod);
            }
            task.refreshed().await;
        }
        match self.try_start(pod, &container, restart_count).await {
            Ok(()) => {
                self.observed.waiting.remove(name);
                self.not_before.remove(name);
                true
            }
            Err(error) => {
                self.shared
                    .recorder
                    .warning(pod, Some(name), "Failed", error.event);
                self.observed.waiting.insert(name.into(), error.waiting);
                self.not_before.insert(name.into(), error.retry_at);
                // The status must say why: look and report again.
                true
            }
        }
    }

    /// No container runs before the rules of its pod's NetworkPolicies are in the kernel.
    async fn wait_for_network_policies(&self, pod: &Pod) -> Result<(), StartError> {
        let (gate, uid) = (&self.shared.policy_gate, spec::uid(pod));
        let sandbox = self.observed.ready_sandbox().map(|s| &s.id);
        let has_run = |c: &Seen| Some(&c.sandbox_id) == sandbox && c.state != State::Created;
        // A static pod waits for no master: the kernel keeps the rules of its sandbox, and a new one gets those last known.
        let enforced = match spec::is_static(pod) {
            true if self.observed.containers.iter().any(has_run) => Ok(()),
            true => gate.wait_for_last_known(uid).await,
            false => gate.wait(uid).await,
        };
        enforced.map_err(|error| StartError {
            // The wait is the delay.
            retry_at: Timestamp::now(),
            ..StartError::new("NetworkPolicyNotReady", error.to_string())
        })
    }

    async fn try_start(
        &mut self,
        pod: &Arc<Pod>,
        container: &Container,
        restart_count: u32,
    ) -> Result<(), StartError> {
        let Some(ready) = self.observed.ready_sandbox() else {
            let message = "the pod has no sandbox".into();
            return Err(StartError::new("CreateContainerError", message));
        };
        let (sandbox_id, attempt, desired) =
            (ready.id.clone(), ready.attempt, self.desired.clone());
        let waits = async {
            let sources = self.shared.sources.get(pod).await;
            let sources = sources.map_err(StartError::config)?;
            self.wait_for_network_policies(pod).await?;
            let isolation = self.isolate(pod).await.map_err(StartError::config)?;
            let sandbox = self.sandbox_config(pod, attempt, &isolation);
            let images = self.image_volumes(pod, container, &sources, &sandbox, &isolation);
            let images = images.await?;
            let request = ImageRequest::by_container(container);
            let image = self.pull(pod, request, &sources, sandbox.clone()).await?;
            Ok::<_, StartError>((sources, isolation, sandbox, images, image))
        };
        let Some(prepared) = unless_stopping(desired, waits).await else {
            return Ok(());
        };
        let (sources, isolation, sandbox, images, image) = prepared?;
        let log_directory = sandbox.log_directory.clone();
        let config = self
            .container_config(
                pod,
                container,
                &sources,
                image,
                images,
                restart_count,
                isolation,
            )
            .await;
        let config = config.map_err(StartError::config)?;
        self.remove_unstarted(&container.name).await?;
        if let Err(error) = mounts::create_log_directory(pod, &container.name) {
            tracing::warn!(%error, "failed to create the log directory");
        }
        self.actuated(pod, container);
        let request = cri::CreateContainerRequest {
            pod_sandbox_id: sandbox_id,
            config: Some(config),
            sandbox_config: Some(sandbox),
        };
        let name = Some(container.name.as_str());
        let created = self.shared.cri.create_container(request).await;
        let id = created
            .map_err(|s| StartError::new("CreateContainerError", s.message().to_string()))?;
        self.shared
            .recorder
            .normal(pod, name, "Created", "Container created");
        let started = self.shared.cri.start_container(&id).await;
        started.map_err(|s| StartError::new("RunContainerError", s.message().to_string()))?;
        self.shared
            .recorder
            .normal(pod, name, "Started", "Container started");
        let log = Path::new(&log_directory).join(log_path(&container.name, restart_count));
        let (namespace, pod_name) = (spec::namespace(pod), spec::name(pod));
        if let Err(error) = logs::link(namespace, pod_name, &container.name, &id, &log) {
            tracing::debug!(%error, "failed to symlink a container log");
        }
        let hook = unless_stopping(self.desired.clone(), self.post_start(pod, container, &id));
        hook.await.unwrap_or(Ok(()))
    }

    async fn container_config(
        &self,
        pod: &Arc<Pod>,
        container: &Container,
        sources: &Sources,
        image: cri::Image,
        images: Images,
        restart_count: u32,
        isolation: Isolation,
    ) -> Result<cri::ContainerConfig, ConfigError> {
        let target_id = self.target_id(pod, &container.name)?;
        let fields = self.shared.fields(pod, self.observed.ready_sandbox());
        let mounted = self.mounted().unwrap_or_default();
        let environment = environment(pod, container, sources, &fields, &mounted.paths)?;
        let devices = mounts::devices(container, &mounted)?;
        let groups = mounted.groups.iter().copied().collect();
        let pod_dir = self.shared.volumes.pod_dir(spec::uid(pod));
        let domain = self.shared.dns.domain.clone();
        let (pod_for_mounts, container_for_mounts, variables) =
            (pod.clone(), container.clone(), environment.clone());
        let users = isolation.users.clone();
        let mounts = tokio::task::spawn_blocking(move || {
            Mounts {
                pod: &pod_for_mounts,
                container: &container_for_mounts,
                pod_dir,
                mounted: &mounted,
                images: &images,
                environment: &variables,
                pod_ips: &fields.pod_ips,
                cluster_domain: &domain,
                restart_count,
                recursive_read_only: isolation.features.recursive_read_only,
                users: &users,
            }
            .prepare()
        });
        let inputs = Inputs {
            image_ref: image.id,
            environment,
            mounts: mounts.await??,
            run_options: self.shared.devices.run_options(pod, container).await?,
            devices,
            groups,
            target_id,
            restart_count,
            image_uid: image.uid.map(|u| u.value),
            image_username: image.username,
            users: isolation.users,
            kernel: self.shared.kernel.clone(),
            seccomp_default: self.shared.config.kubelet.seccomp_default,
        };
        let mut config = container_config(pod, container, inputs)?;
        if self.observed.pod_restarts > 0 {
            let (key, count) = (restart_all::ANNOTATION, self.observed.pod_restarts);
            config.annotations.insert(key.into(), count.to_string());
        }
        Ok(config)
    }

    /// The running container whose processes this one shall see.
    fn target_id(&self, pod: &Pod, name: &str) -> Result<Option<String>, ConfigError> {
        let Some(target) = ephemeral::target(pod, name) else {
            return Ok(None);
        };
        let found = self.observed.latest(target).map(|c| Some(c.id.clone()));
        found.ok_or_else(|| ConfigError::TargetNotFound(target.into()))
    }

    /// Removes a dead container and its log; true if it is gone.
    pub(super) async fn remove_container(&self, pod: &Pod, id: &str) -> bool {
        let removed = self.shared.cri.remove_container(id).await;
        if let (Ok(()), Some(c)) = (
            &removed,
            self.observed.containers.iter().find(|c| c.id == id),
        ) {
            let log = Path::new(&c.log_path);
            logs::remove(spec::namespace(pod), spec::name(pod), &c.name, id, log);
        }
        self.report_result("remove the container", removed)
    }

    /// A container that was created and never started would keep its name from the next. One whose start was cut off, by a killed
    /// agent, can be removed as soon as the runtime has given that start up.
    async fn remove_unstarted(&self, name: &str) -> Result<(), StartError> {
        for left in self
            .observed
            .containers
            .iter()
            .filter(|c| c.name == name && c.state == State::Created)
        {
            if let Err(status) = self.shared.cri.remove_container(&left.id).await {
                let message = status.message().to_string();
                let mut error = StartError::new("CreateContainerError", message);
                error.retry_at = Timestamp::now() + UNSTARTED_RETRY;
                return Err(error);
            }
        }
        Ok(())
    }

    async fn post_start(
        &mut self,
        pod: &Pod,
        container: &Container,
        id: &str,
    ) -> Result<(), StartError> {
        let Some(hook) = container
            .lifecycle
            .as_ref()
            .and_then(|l| l.post_start.as_ref())
        else {
            return Ok(());
        };
        let pod_ip = self.pod_ip(pod);
        let Err(error) = hooks::run(&self.shared.cri, hook, Some(container), id, &pod_ip).await
        else {
            return Ok(());
        };
        tracing::info!(%error, container = container.name, "postStart hook failed");
        self.shared.recorder.warning(
            pod,
            Some(&container.name),
            "FailedPostStartHook",
            "PostStartHook failed",
        );
        self.kill(
            pod,
            id,
            &container.name,
            spec::grace_period_seconds(pod),
            "FailedPostStartHook",
        )
        .await;
        let mut error = StartError::new("PostStartHookError", "PostStartHook failed".into());
        error.retry_at = Timestamp::now();
        Err(error)
    }

    fn grace(&self, pod: &Pod, name: &str, reason: KillReason) -> i64 {
        if reason == KillReason::RestartAll {
            return 0;
        }
        let container = spec::container(pod, name);
        let of_probe = container.and_then(|c| match reason {
            KillReason::LivenessProbe => c.liveness_probe.as_ref(),
            KillReason::StartupProbe => c.startup_probe.as_ref(),
            _ => None,
        });
        of_probe
            .and_then(|p| p.termination_grace_period_seconds)
            .unwrap_or_else(|| spec::grace_period_seconds(pod))
    }
}
