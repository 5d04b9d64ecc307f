//! Starts one container: its images, its creation and its postStart hook.
//!
//! Upstream: `startContainer` in `pkg/kubelet/kuberuntime/kuberuntime_container.go`.

use std::sync::Arc;

use features::Gate;
use k8s_cri::v1::CreateContainerRequest;
use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use node_core::backoff::Backoff;
use node_core::spec;
use node_core::waiting::Waiting;

use super::hooks::Hook;
use super::worker::{Interrupted, Worker};
use crate::interfaces::{Launch, StartError};
use crate::kuberuntime::error::ConfigError;
use crate::observed::{POD_RESTARTS, State};

/// The retry delay after a failure to remove a container that never started.
const UNSTARTED_RETRY: SignedDuration = SignedDuration::from_secs(1);

enum NotStarted {
    Failed(StartError),
    Interrupted,
}

impl From<StartError> for NotStarted {
    fn from(error: StartError) -> Self {
        NotStarted::Failed(error)
    }
}

impl From<Interrupted> for NotStarted {
    fn from(_: Interrupted) -> Self {
        NotStarted::Interrupted
    }
}

fn not_created(status: tonic::Status) -> StartError {
    StartError::new("CreateContainerError", status.message().into())
}

fn post_start_hook(container: &Container) -> Option<&LifecycleHandler> {
    container.lifecycle.as_ref()?.post_start.as_ref()
}

impl Worker {
    /// Starts a container. Afterwards it runs, or its status says why it does not.
    pub(super) async fn start(
        &mut self,
        pod: &Arc<Pod>,
        name: &str,
        restart_count: u32,
        crashed_at: Option<Timestamp>,
    ) -> Result<(), Interrupted> {
        self.assert_may_start();
        let container = spec::any_container(pod, name).expect("`decide` names a container of the pod");
        let started = self.try_start(pod, &container, restart_count).await;
        let now = self.deps.clock.now();
        if let Some(event) = crashed_at {
            let next = Backoff::next(self.observed.backoff.get(name).copied(), event, now);
            self.observed.backoff.insert(name.into(), next);
        }
        match started {
            Ok(id) => {
                self.sandbox_retry.reset();
                self.observed.waiting.remove(name);
                self.not_before.remove(name);
                self.post_start(pod, &id, name).await.map(drop)
            }
            Err(NotStarted::Failed(error)) => {
                self.deps.recorder.warning(pod, Some(name), "Failed", error.event);
                self.observed.waiting.insert(name.into(), error.waiting);
                self.not_before.insert(name.into(), now + error.delay);
                Ok(())
            }
            Err(NotStarted::Interrupted) => Err(Interrupted),
        }
    }

    /// Pulls the images of a container, creates it and starts it. Returns the container's id.
    async fn try_start(
        &mut self,
        pod: &Arc<Pod>,
        container: &Container,
        restart_count: u32,
    ) -> Result<String, NotStarted> {
        let deps = self.deps.clone();
        if let Some(task) = &self.volumes {
            if restart_count > 0 {
                task.refresh(pod);
            }
            let refreshed = task.refreshed();
            self.wait(pod, refreshed).await?;
        }
        let sandbox = self.observed.ready_sandbox().cloned().expect("`decide` starts containers in a ready sandbox");
        let has_run = self.observed.containers.iter().any(|c| c.sandbox_id == sandbox.id && c.state != State::Created);
        self.wait(pod, deps.network.policies_enforced(pod, has_run)).await??;
        let launch = Launch {
            isolation: self.isolate(pod).await?.map_err(StartError::config)?,
            target_id: self.target_id(pod, &container.name).map_err(StartError::config)?,
            mounted: self.mounted().unwrap_or_default(),
            pod_ips: self.pod_ips(pod).to_vec(),
            pod,
            container,
            restart_count,
            sandbox,
        };
        let mut backoff = std::mem::take(&mut self.pulls);
        let pulled = self.wait(pod, deps.launcher.pull(&launch, &mut backoff)).await;
        self.pulls = backoff;
        let pulled = pulled??;
        self.wait(pod, deps.runtime.ready()).await?.map_err(not_created)?;
        let images = deps.launcher.mount_images(&launch, &pulled).await?;
        let request = self.wait(pod, deps.launcher.prepare_container(&launch, pulled.image, images)).await??;
        self.create_and_start(&launch, request).await
    }

    /// Creates and starts a container in the runtime, and returns its id. None of the calls that this method makes may be cancelled.
    async fn create_and_start(
        &mut self,
        launch: &Launch<'_>,
        mut request: CreateContainerRequest,
    ) -> Result<String, NotStarted> {
        let (deps, pod, name) = (self.deps.clone(), launch.pod, launch.container.name.as_str());
        if let (Some(config), count @ 1..) = (&mut request.config, self.observed.pod_restarts) {
            config.annotations.insert(POD_RESTARTS.into(), count.to_string());
        }
        self.remove_unstarted(name).await?;
        self.actuated(pod, launch.container);
        let signal = launch.container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.as_deref());
        let signal = signal.filter(|_| deps.facts.features.enabled(Gate::ContainerStopSignals));
        let id = deps.runtime.create_container(request, signal).await.map_err(not_created)?;
        deps.recorder.normal(pod, Some(name), "Created", "Container created");
        if let Some(signal) = signal
            && let Ok(Some(created)) = deps.runtime.container_status(&id).await
            && created.stop_signal.is_none()
        {
            let message =
                format!("The container runtime ignores the stop signal {signal}: containerd supports it since 2.3");
            deps.recorder.warning(pod, Some(name), "StopSignalIgnored", message);
        }
        if self.desired.borrow().stopping() {
            return Err(NotStarted::Interrupted);
        }
        if post_start_hook(launch.container).is_some() {
            self.observed.intents.post_start.insert(id.clone());
            self.save_intents(pod);
        }
        let started = deps.runtime.start_container(&id).await;
        started.map_err(|s| StartError::new("RunContainerError", s.message().into()))?;
        deps.recorder.normal(pod, Some(name), "Started", "Container started");
        deps.launcher.link_log(launch, &id);
        Ok(id)
    }

    /// Returns the id of an ephemeral container's target container, whose processes it can see.
    fn target_id(&self, pod: &Pod, name: &str) -> Result<Option<String>, ConfigError> {
        let Some(target) = spec::ephemeral::target(pod, name) else {
            return Ok(None);
        };
        let found = self.observed.latest(target).map(|c| Some(c.id.clone()));
        found.ok_or_else(|| ConfigError::TargetNotFound(target.into()))
    }

    /// Removes the containers of this name that were created but never started, since they would block the name. A container whose start
    /// was interrupted by a killed agent can be removed once the runtime has abandoned that start.
    async fn remove_unstarted(&self, name: &str) -> Result<(), StartError> {
        for left in self.observed.containers.iter().filter(|c| c.name == name && c.state == State::Created) {
            if let Err(status) = self.deps.runtime.remove_container(&left.id).await {
                let message = status.message().to_string();
                let mut error = StartError::new("CreateContainerError", message);
                error.delay = UNSTARTED_RETRY;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Runs the postStart hook, if there is one, and kills the container if the hook fails. Returns false if that kill failed too.
    pub(super) async fn post_start(&mut self, pod: &Pod, id: &str, name: &str) -> Result<bool, Interrupted> {
        let (deps, pod_ip) = (self.deps.clone(), self.pod_ip(pod));
        if let Some(container) = spec::container(pod, name)
            && let Some(handler) = post_start_hook(container)
            && let hook = (Hook { deps: &deps, pod, container, id, pod_ip: &pod_ip })
            && let Err(error) = self.wait(pod, hook.run(handler)).await?
        {
            tracing::info!(%error, container = name, "postStart hook failed");
            let (reason, message) = ("FailedPostStartHook", "PostStartHook failed");
            deps.recorder.warning(pod, Some(name), reason, message);
            let waiting = Waiting { reason: "PostStartHookError".into(), message: format!("{message}: {error}") };
            self.observed.waiting.insert(name.into(), waiting);
            let killer = self.killer(pod, spec::grace_period_seconds(pod));
            return self.wait(pod, killer.one(id, name, reason)).await;
        }
        if self.observed.intents.post_start.remove(id) {
            self.save_intents(pod);
        }
        Ok(true)
    }
}
