//! Sends audit events to a webhook, in batches and in order.
//!
//! An event leaves the buffer only once the webhook has taken or rejected it, so an outage loses nothing until the buffer is full.
//!
//! Upstream: `staging/src/k8s.io/apiserver/plugin/pkg/audit/webhook`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use health::{Check, Health};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use webhook_client::{CallError, Webhook};

use super::ERRORS;

const BUFFER_BYTES_LIMIT: usize = 64 << 20;
/// The size limit of a batch of audit events that is sent to the webhook. The event that exceeds the limit is the last one in its batch.
const BATCH_BYTES: usize = 4 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum for the audit webhook's batch wait and retry backoff. It applies even if the configuration sets a shorter time.
const MIN_WAIT: Duration = Duration::from_millis(10);
const LIST_HEAD: &[u8] = br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#;

#[derive(Clone, Debug)]
pub struct AuditWebhookConfig {
    pub webhook: Webhook,
    /// The maximum number of buffered events. Further events are dropped and counted.
    pub buffer_size: usize,
    pub max_batch_size: usize,
    pub max_batch_wait: Duration,
    /// The delay before a batch of audit events that could not be sent is retried.
    pub backoff: Duration,
}

#[derive(Default)]
struct Buffer {
    events: VecDeque<Bytes>,
    bytes: usize,
}

pub(crate) struct WebhookBackend {
    config: AuditWebhookConfig,
    buffer: Mutex<Buffer>,
    batch_full: Notify,
}

impl WebhookBackend {
    pub(super) fn new(config: AuditWebhookConfig) -> Self {
        Self { config, buffer: Mutex::default(), batch_full: Notify::new() }
    }

    pub(super) fn push(&self, line: &[u8]) {
        let event = Bytes::copy_from_slice(line.trim_ascii_end());
        let mut buffer = self.buffer.lock();
        if buffer.events.len() >= self.config.buffer_size || buffer.bytes >= BUFFER_BYTES_LIMIT {
            ERRORS.with([]).inc();
            return;
        }
        buffer.bytes += event.len();
        buffer.events.push_back(event);
        if buffer.events.len() >= self.config.max_batch_size.min(self.config.buffer_size) || buffer.bytes >= BATCH_BYTES
        {
            self.batch_full.notify_one();
        }
    }

    /// Sends audit events until `stop` is cancelled, and then flushes the buffer.
    pub async fn run(self: Arc<Self>, health: Health, task: Check, stop: CancellationToken) {
        let fix =
            "check the webhook and its kubeconfig; apiserver_audit_error_total counts the events that were dropped";
        let check = health.check("audit-webhook", fix);
        task.keep_running(stop, || self.keep_sending(&check)).await;
        if timeout(SHUTDOWN_TIMEOUT, self.send_buffered()).await != Ok(Ok(())) {
            let events = self.buffer.lock().events.len();
            tracing::warn!(events, "failed to send the last audit events to the webhook");
        }
    }

    async fn keep_sending(&self, check: &Check) {
        loop {
            let _ = timeout(self.config.max_batch_wait.max(MIN_WAIT), self.batch_full.notified()).await;
            while let Err(error) = self.send_buffered().await {
                check.fail(format!("{}: {error}", self.config.webhook));
                sleep(self.config.backoff.max(MIN_WAIT)).await;
            }
            check.pass();
        }
    }

    /// Sends the events that are in the buffer now.
    async fn send_buffered(&self) -> Result<(), CallError> {
        let mut left = self.buffer.lock().events.len();
        while left > 0 {
            let (count, body) = self.batch();
            let sent = timeout(TIMEOUT, self.config.webhook.post(body)).await.unwrap_or(Err(CallError::Timeout));
            // Such a batch would never be taken, and would hold up all others.
            let is_rejected = matches!(sent, Err(CallError::Status(400 | 413 | 422)));
            if is_rejected {
                ERRORS.with([]).add(count as u64);
            }
            if is_rejected || sent.is_ok() {
                let buffer = &mut *self.buffer.lock();
                buffer.bytes -= buffer.events.drain(..count).map(|event| event.len()).sum::<usize>();
            }
            sent?;
            left = left.saturating_sub(count);
        }
        Ok(())
    }

    /// Builds the next batch from the oldest buffered audit events. Returns the number of events in it, and its JSON as an EventList.
    fn batch(&self) -> (usize, Bytes) {
        let mut bytes = 0;
        let fits = |event: &&Bytes| {
            bytes += event.len();
            bytes - event.len() < BATCH_BYTES
        };
        let size = self.config.max_batch_size.max(1);
        let events: Vec<Bytes> = self.buffer.lock().events.iter().take(size).take_while(fits).cloned().collect();
        (events.len(), [LIST_HEAD, &events.join(&b','), b"]}"].concat().into())
    }
}
