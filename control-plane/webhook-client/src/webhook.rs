//! A client of the webhook that a kubeconfig names. It retries calls, and keeps the outcome of the last one for health checks.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use config_files::ConfigError;
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::client::{CallError, send};
use crate::kubeconfig::Connection;

const IN_FLIGHT_LIMIT: usize = 512;
const RETRIES: usize = 4;
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
/// The interval at which the kubeconfig is read again, to pick up renewed certificates and tokens.
pub(crate) const RELOAD_AFTER: Duration = Duration::from_secs(60);
/// How long a failed webhook call is still reported if no further call is made.
const FAILURE_TTL: Duration = Duration::from_secs(60);

/// A client of a webhook that a kubeconfig configures. Cheap to clone. `Display` gives the server's URL without credentials.
#[derive(Clone)]
pub struct Webhook {
    shared: Arc<Shared>,
    backoff: Duration,
}

struct Shared {
    kubeconfig: PathBuf,
    connection: Mutex<(Instant, Arc<Connection>)>,
    in_flight: Semaphore,
    failure: Mutex<Option<(Instant, CallError)>>,
}

impl Webhook {
    /// Creates a webhook client from a kubeconfig file, without connecting yet.
    pub fn load(kubeconfig: &Path) -> Result<Self, ConfigError> {
        let shared = Arc::new(Shared {
            kubeconfig: kubeconfig.to_owned(),
            connection: Mutex::new((Instant::now(), Arc::new(Connection::load(kubeconfig)?))),
            in_flight: Semaphore::new(IN_FLIGHT_LIMIT),
            failure: Mutex::default(),
        });
        Ok(Self { shared, backoff: FIRST_BACKOFF })
    }

    /// Sets the delay before a failed webhook call is first retried.
    pub fn with_backoff(self, backoff: Duration) -> Self {
        Self { backoff, ..self }
    }

    /// Posts a review, such as a TokenReview, to the webhook and returns the `status` of the response. `timeout` includes the retries.
    pub async fn review<T: DeserializeOwned>(&self, review: &Value, timeout: Duration) -> Result<T, CallError> {
        let call = async {
            let _permit = self.shared.in_flight.try_acquire().map_err(|_| CallError::Busy)?;
            let body = self.post_with_retries(review.to_string().into()).await?;
            let response: Value = serde_json::from_slice(&body)?;
            let status = response.get("status").ok_or_else(|| CallError::Response("it has no status".into()))?;
            Ok(T::deserialize(status)?)
        };
        let outcome = tokio::time::timeout(timeout, call).await.unwrap_or(Err(CallError::Timeout));
        *self.shared.failure.lock() = outcome.as_ref().err().map(|error| (Instant::now(), error.clone()));
        outcome
    }

    /// Returns the error of the last call to the webhook, if that call failed recently.
    pub fn failure(&self) -> Option<CallError> {
        let (at, error) = self.shared.failure.lock().clone()?;
        (at.elapsed() < FAILURE_TTL).then_some(error)
    }

    async fn post_with_retries(&self, body: Bytes) -> Result<Vec<u8>, CallError> {
        let mut backoff = self.backoff;
        for _ in 0..RETRIES {
            match self.post(body.clone()).await {
                Err(CallError::Transport(_) | CallError::Status(429 | 500 | 504)) => {}
                outcome => return outcome,
            }
            tokio::time::sleep(backoff).await;
            backoff += backoff / 2;
        }
        self.post(body).await
    }

    /// Posts JSON to the webhook once, without retries or a timeout, and returns the response body.
    pub async fn post(&self, body: Bytes) -> Result<Vec<u8>, CallError> {
        let request = self.connection().post().header(CONTENT_TYPE, "application/json");
        send(request.header(ACCEPT, "application/json, */*").body(body)).await
    }

    fn connection(&self) -> Arc<Connection> {
        let (loaded, connection) = &mut *self.shared.connection.lock();
        if loaded.elapsed() > RELOAD_AFTER {
            *loaded = Instant::now();
            match Connection::load(&self.shared.kubeconfig) {
                Ok(current) => *connection = Arc::new(current),
                Err(error) => {
                    tracing::warn!(%error, "failed to reload a webhook's kubeconfig; keeping the last valid one")
                }
            }
        }
        connection.clone()
    }
}

impl fmt::Display for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = self.shared.connection.lock().1.server.clone();
        write!(f, "{}{}", server.origin().ascii_serialization(), server.path())
    }
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
