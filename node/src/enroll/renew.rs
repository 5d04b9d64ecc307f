//! Renews a node's certificates: before they expire, and after a change of the cluster's CA, of the node's address or of the clock.
//!
//! It sends its requests through the agent's own client, which goes to any master that responds and rereads the files with each connection.

use std::time::{Duration, SystemTime};

use component_metrics::Component::Kubelet;
use component_metrics::CounterVec;
use health::{Backoff, ClockSteps};
use kube::Client;

use super::files::Certificate;
use super::request::{Purpose, Subject};
use super::{EnrollError, Enrolled, request};

/// The initial backoff after a failed certificate request; it doubles with each further failure.
const FIRST_RETRY: Duration = Duration::from_secs(2);
/// The maximum backoff after a certificate request that the cluster rejected, or answered with an unusable certificate.
const LAST_RETRY: Duration = Duration::from_secs(120);
/// The maximum backoff after a certificate request that did not reach the cluster.
const LAST_TRANSIENT_RETRY: Duration = Duration::from_secs(10);
/// The percentage of a certificate's lifetime after which it is renewed. At least a third is left then, as on the masters. The kubelet waits
/// for 70 to 90 percent, which can lock out a node that is off for five weeks.
const RENEW_AFTER_PERCENT: std::ops::Range<u32> = 60..67;

static CLIENT_ERRORS: CounterVec<0> = Kubelet.counter(
    "kubelet_certificate_manager_client_expiration_renew_errors",
    "Failed renewals of the client certificate",
    [],
);
static SERVING_ERRORS: CounterVec<0> =
    Kubelet.counter("kubelet_server_expiration_renew_errors", "Failed renewals of the serving certificate", []);

impl Enrolled {
    /// Renews the node's certificates in time. The files are replaced, so whoever reads them again gets the new certificates. Never
    /// returns.
    pub(crate) async fn keep_renewed(self, client: Client) {
        tokio::join!(
            self.keep_one(&client, Purpose::Client, "client-certificate"),
            self.keep_one(&client, Purpose::Serving, "serving-certificate"),
        );
    }

    async fn keep_one(&self, client: &Client, purpose: Purpose, check: &'static str) {
        let fix = "see `kubectl get csr`, and compare this machine's clock with the masters'";
        let check = self.config.health.check(check, fix);
        let errors = match purpose {
            Purpose::Client => CLIENT_ERRORS.with([]),
            Purpose::Serving => SERVING_ERRORS.with([]),
        };
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        let mut has_renewed = false;
        loop {
            let due = self.due(purpose, SystemTime::now(), has_renewed);
            if !due.is_zero() {
                check.pass();
                backoff.reset();
                if !self.sleep_undisturbed(due).await {
                    continue;
                }
            }
            if check.passes() {
                check.pending("waiting for a new certificate");
            }
            let mut longest = LAST_RETRY;
            match self.renew(client, purpose).await {
                Ok(()) => {
                    has_renewed = true;
                    check.pass();
                    tracing::info!(?purpose, "renewed the node's certificate");
                }
                Err(error) => {
                    errors.inc();
                    check.fail(format_args!("renewal failed: {error}"));
                    if error.is_transient() {
                        longest = LAST_TRANSIENT_RETRY;
                    }
                }
            }
            // Also after a success: whoever signs may not have the new CA yet.
            self.sleep_undisturbed(backoff.next_delay().min(longest)).await;
        }
    }

    /// Sleeps for `time`. Returns false if the CA changed or the clock jumped meanwhile.
    async fn sleep_undisturbed(&self, time: Duration) -> bool {
        let mut steps = ClockSteps::new();
        tokio::select! {
            () = tokio::time::sleep(time) => true,
            () = self.ca_changed.notified() => false,
            () = steps.next() => false,
        }
    }

    /// Returns the time until the certificate must be renewed. It is zero if the certificate cannot be read or is not from the cluster's
    /// CA.
    ///
    /// A certificate that lacks one of the node's names is also due at once, unless `has_renewed` says that this process has already
    /// renewed it. The signer leaves out names that other nodes have too, so another renewal would not help.
    fn due(&self, purpose: Purpose, now: SystemTime, has_renewed: bool) -> Duration {
        let certificate = match purpose {
            Purpose::Client => self.files.client_certificate(),
            Purpose::Serving => self.files.serving_certificate(),
        };
        let Ok(Some(certificate)) = certificate else {
            return Duration::ZERO;
        };
        let has_its_names = has_renewed || certificate.is_for(&self.config, purpose);
        if !self.files.is_usable(&certificate, now) || !has_its_names {
            return Duration::ZERO;
        }
        let lifetime = certificate.not_after.duration_since(certificate.not_before).unwrap_or_default();
        let percent = rand::Rng::random_range(&mut rand::rng(), RENEW_AFTER_PERCENT);
        let at = certificate.not_before + lifetime * percent / 100;
        at.duration_since(now).unwrap_or_default()
    }

    async fn renew(&self, client: &Client, purpose: Purpose) -> Result<(), EnrollError> {
        let subject = Subject::of(&self.config, purpose);
        let pair = request::certificate(client, &subject).await?;
        let issued = Certificate::parse(pair.certificate.as_bytes());
        if !issued.map_err(|e| EnrollError::Certificate(e.into()))?.is_valid_at(SystemTime::now()) {
            return Err(EnrollError::Clock);
        }
        match purpose {
            Purpose::Client => self.files.write_client(&pair),
            Purpose::Serving => self.files.write_serving(&pair),
        }
    }
}
