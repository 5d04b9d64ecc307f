//! The task that obtains the certificate for one `podCertificate` source of a projected volume, renews it in time, and warns if it cannot.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use health::Backoff;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection};
use node_core::events::Recorder;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::Credential;
use super::request::Requests;
use crate::error::CertificateError;

const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The minimum time between two renewals of a certificate. It is needed on a node whose clock is far ahead, where each new certificate is
/// immediately due for renewal.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// The longest time that a pod certificate's renewal task sleeps before it compares the wall clock with the renewal time again.
const CLOCK_PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) enum State {
    /// The pod has no certificate yet. The value is the error of the last attempt to get one, if that failed.
    Waiting(Option<Arc<CertificateError>>),
    Issued(Arc<Credential>),
    /// The PodCertificateRequest was denied or has failed permanently, so this `podCertificate` volume source has no certificate and will
    /// get none.
    Refused(Arc<CertificateError>),
}

impl State {
    /// Returns the name of this state of a pod certificate, such as `not_yet_issued`, as it appears in the label of the kubelet's metric.
    pub(super) fn label(&self, now: Timestamp) -> &'static str {
        match self {
            Self::Waiting(_) => "not_yet_issued",
            Self::Issued(credential) => credential.freshness(now),
            Self::Refused(error) => match **error {
                CertificateError::Refused { is_denied: true, .. } => "denied",
                _ => "failed",
            },
        }
    }
}

pub(super) struct Renewal {
    pub(super) requests: Arc<Requests>,
    pub(super) recorder: Recorder,
    pub(super) pod: Pod,
    pub(super) source: PodCertificateProjection,
    pub(super) state: watch::Sender<State>,
    pub(super) changed: Arc<Notify>,
    pub(super) check_clock: Arc<Notify>,
}

impl Renewal {
    /// Obtains and renews the pod's certificate until a certificate request is denied or fails. As in the kubelet, no further request is
    /// made then, but a certificate that the pod already has stays in use.
    pub(super) async fn run(self) {
        loop {
            let current = match &*self.state.borrow() {
                State::Issued(credential) => Some(credential.clone()),
                _ => None,
            };
            if let Some(current) = &current {
                self.sleep_until(current.refresh_at).await;
            }
            let warnings = Box::pin(self.warn_while_late(current.as_deref()));
            let (result, warnings) = match select(Box::pin(self.obtain()), warnings).await {
                Either::Left((result, warnings)) => (result, Some(warnings)),
                Either::Right(((), request)) => (request.await, None),
            };
            match result {
                Ok(credential) => self.publish(State::Issued(Arc::new(credential))),
                Err(error) => {
                    let is_denied = matches!(error, CertificateError::Refused { is_denied: true, .. });
                    let reason = if is_denied { "Denied" } else { "Failed" };
                    self.recorder.warning(&self.pod, None, reason, error.to_string());
                    if current.is_none() {
                        self.publish(State::Refused(Arc::new(error)));
                    }
                    if let Some(warnings) = warnings {
                        warnings.await;
                    }
                    return;
                }
            }
            sleep(MIN_RENEWAL_INTERVAL).await;
        }
    }

    fn publish(&self, state: State) {
        self.state.send_replace(state);
        self.changed.notify_one();
    }

    /// Generates a new key, and obtains a certificate for it. Every failed request is retried, except one that the signer has refused.
    async fn obtain(&self) -> Result<Credential, CertificateError> {
        let key = self.requests.generate_key(self.source.key_type.clone()).await?;
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            let error = match self.requests.ask(&self.pod, &self.source, &key).await {
                result @ (Ok(_) | Err(CertificateError::Refused { .. })) => return result,
                Err(error) => error,
            };
            // Before the first certificate, the volume's Event shows the error.
            if matches!(*self.state.borrow(), State::Waiting(_)) {
                self.state.send_replace(State::Waiting(Some(Arc::new(error))));
            } else {
                let message = format!("Failed to renew a pod certificate: {error}");
                self.recorder.warning(&self.pod, None, "FailedCertificateRefresh", message);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn warn_while_late(&self, current: Option<&Credential>) {
        let Some(current) = current else { return };
        for (at, reason, message) in current.warnings() {
            self.sleep_until(at).await;
            self.recorder.warning(&self.pod, None, reason, message);
        }
    }

    async fn sleep_until(&self, at: Timestamp) {
        while let Ok(left) = Duration::try_from(at.duration_since(Timestamp::now())) {
            let _ = timeout(left.min(CLOCK_PERIOD), self.check_clock.notified()).await;
        }
    }
}
