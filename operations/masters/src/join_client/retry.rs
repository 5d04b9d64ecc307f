//! The loop that retries a step of a join, and the pure decisions on whether and when each step is retried.

use std::time::Duration;

use health::{Backoff, Check};
use node::{EnrollError, UNAVAILABLE_FIX};
use tokio::time::Instant;

use crate::pre_shared::ExchangeError;
use crate::unstarted;

/// How long a join request is retried while the cluster is unavailable. Another master's failed join can block this one until the leader
/// removes that master's member, so the timeout is longer than the time until that removal.
const UNAVAILABLE_TIMEOUT: Duration = unstarted::EXPIRY.saturating_add(Duration::from_secs(60));
/// The delay before the first retry of a step of joining the cluster. For steps with a backoff, each further delay is twice as long.
pub const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(8);
/// The number of times that a join request is repeated after it got no response, as when the master dies. On a retry, the master's host
/// name may resolve to another master.
const LOST_RETRIES: u32 = 2;

/// The decision to retry a step of joining the cluster, with the reason and the delay.
#[derive(Debug, PartialEq, Eq)]
pub struct Retry {
    cause: Cause,
    delay: Duration,
}

/// The reason why a step of joining the cluster is retried. It determines what the health check reports meanwhile.
#[derive(Debug, PartialEq, Eq)]
enum Cause {
    /// The master responds, but cannot serve the request now.
    Unavailable(String),
    /// The master cannot be reached, and may not have started yet.
    Unreachable(String),
    /// The join request got no response. This cause of a retry is not reported in the health check.
    Lost,
}

/// Runs `attempt` until it succeeds or `decide` returns `None`. `decide` gets the error and the time since the first attempt began.
/// Meanwhile `check` fails with a message that begins with `waiting`.
pub async fn run<T, E, F: Future<Output = Result<T, E>>>(
    check: &Check,
    waiting: &str,
    mut attempt: impl FnMut() -> F,
    mut decide: impl FnMut(&E, Duration) -> Option<Retry>,
) -> Result<T, E> {
    let began = Instant::now();
    loop {
        let error = match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let Some(Retry { cause, delay }) = decide(&error, began.elapsed()) else {
            return Err(error);
        };
        match cause {
            Cause::Unavailable(why) => {
                check.fail_with_fix(format!("{waiting}: {why}"), UNAVAILABLE_FIX);
            }
            Cause::Unreachable(why) => check.fail(format!("{waiting}: {why}")),
            Cause::Lost => {}
        }
        tokio::time::sleep(delay).await;
    }
}

/// Decides whether and when to retry the exchange of a pre-shared token for a join token after `error`. The retries have no timeout,
/// because machines with a pre-shared token may start in any order.
pub fn after_exchange(error: &ExchangeError, _elapsed: Duration) -> Option<Retry> {
    let cause = match error {
        ExchangeError::Unavailable(_) => Cause::Unavailable(error.to_string()),
        ExchangeError::Unreachable(why) => Cause::Unreachable(why.clone()),
        _ => return None,
    };
    Some(Retry { cause, delay: FIRST_RETRY })
}

/// Decides whether and when a joining machine retries its request for the cluster's CA after `error`. Returns `None` to give up.
pub fn after_ca_request(error: &EnrollError, elapsed: Duration) -> Option<Retry> {
    let is_unavailable = matches!(error, EnrollError::MasterUnavailable(_));
    (is_unavailable && elapsed < UNAVAILABLE_TIMEOUT)
        .then(|| Retry { cause: Cause::Unavailable(error.to_string()), delay: FIRST_RETRY })
}

/// The retries that one join request has had so far.
pub struct RequestRetries {
    backoff: Backoff,
    /// How many times the join request has been retried because an attempt got no response.
    lost: u32,
}

impl Default for RequestRetries {
    fn default() -> Self {
        Self { backoff: Backoff::new(FIRST_RETRY, MAX_RETRY), lost: 0 }
    }
}

impl RequestRetries {
    /// Decides whether and when a request to join the cluster is retried after `error`, and counts that retry. Returns `None` to give up.
    pub fn after(&mut self, error: &kube::Error, elapsed: Duration) -> Option<Retry> {
        match error {
            kube::Error::Api(status) => {
                let is_unavailable = matches!(status.code, 429 | 503 | 504);
                (is_unavailable && elapsed < UNAVAILABLE_TIMEOUT).then(|| Retry {
                    cause: Cause::Unavailable(status.message.clone()),
                    delay: self.backoff.next_delay(),
                })
            }
            _ if self.lost < LOST_RETRIES => {
                self.lost += 1;
                Some(Retry { cause: Cause::Lost, delay: FIRST_RETRY })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use health::Health;

    use super::*;
    use crate::endpoint::add_status;

    fn response(code: u16) -> kube::Error {
        let status = serde_json::json!({"status": "Failure", "code": code, "message": "no leader"});
        kube::Error::Api(serde_json::from_value(status).unwrap())
    }

    fn lost() -> kube::Error {
        kube::Error::Service("connection reset".into())
    }

    /// Returns the seconds until the retry after each error of one join request, or `None` where there is no retry.
    fn delays(errors: &[kube::Error], elapsed: Duration) -> Vec<Option<u64>> {
        let mut retries = RequestRetries::default();
        let decisions = errors.iter().map(|error| retries.after(error, elapsed));
        decisions.map(|retry| retry.map(|retry| retry.delay.as_secs())).collect()
    }

    #[test]
    fn join_request_without_a_response_is_repeated_twice_even_after_the_timeout() {
        for elapsed in [Duration::ZERO, UNAVAILABLE_TIMEOUT] {
            let found = delays(&[lost(), lost(), lost()], elapsed);
            assert_eq!(found, [Some(1), Some(1), None], "{elapsed:?}");
        }
    }

    #[test]
    fn join_request_backs_off_until_the_timeout_while_the_cluster_is_unavailable() {
        let errors = [429, 503, 504, 503, 503].map(response);
        assert_eq!(delays(&errors, Duration::ZERO), [1, 2, 4, 8, 8].map(Some));
        assert_eq!(delays(&errors, UNAVAILABLE_TIMEOUT), [None::<u64>; 5]);
    }

    #[test]
    fn rejected_join_request_is_not_repeated() {
        for code in [400, 401, 403, 409, 500] {
            let retry = RequestRetries::default().after(&response(code), Duration::ZERO);
            assert_eq!(retry, None, "{code}");
        }
    }

    #[test]
    fn join_retries_after_no_response_are_counted_separately_from_those_after_a_503() {
        let errors = [response(503), lost(), response(503), lost(), response(503), lost()];
        assert_eq!(delays(&errors, Duration::ZERO), [Some(1), Some(1), Some(2), Some(1), Some(4), None]);
    }

    #[test]
    fn join_request_is_retried_if_an_earlier_unanswered_attempt_has_already_added_the_member() {
        let after_lost_attempt =
            |error: raft_store::Error| delays(&[lost(), response(add_status(error).code)], Duration::ZERO)[1];
        assert_eq!(after_lost_attempt(raft_store::Error::PeerUrlExists), Some(1));
        assert_eq!(after_lost_attempt(raft_store::Error::MemberExists), None);
    }

    #[test]
    fn pre_shared_token_exchange_is_retried_without_a_timeout_unless_the_token_is_wrong() {
        let cause = |error: ExchangeError| after_exchange(&error, UNAVAILABLE_TIMEOUT).map(|retry| retry.cause);
        let unavailable = cause(ExchangeError::Unavailable("no leader".into()));
        assert!(matches!(unavailable, Some(Cause::Unavailable(_))));
        let unreachable = cause(ExchangeError::Unreachable("refused".into()));
        assert_eq!(unreachable, Some(Cause::Unreachable("refused".into())));
        assert_eq!(cause(ExchangeError::Wrong), None);
    }

    #[test]
    fn request_for_the_cluster_ca_is_retried_until_the_timeout_only_if_the_master_is_unavailable() {
        let unavailable = EnrollError::MasterUnavailable("no leader".into());
        assert!(after_ca_request(&unavailable, Duration::ZERO).is_some());
        assert_eq!(after_ca_request(&unavailable, UNAVAILABLE_TIMEOUT), None);
        let unreachable = EnrollError::Unreachable { server: "master".into(), message: "refused".into() };
        assert_eq!(after_ca_request(&unreachable, Duration::ZERO), None);
    }

    #[tokio::test]
    async fn join_retry_loop_reports_each_cause_with_its_advice_and_returns_the_last_error() {
        for (cause, expected) in [
            (Cause::Unavailable("why".into()), Some(UNAVAILABLE_FIX)),
            (Cause::Unreachable("why".into()), Some("start it")),
            (Cause::Lost, None),
        ] {
            let health = Health::default();
            let check = health.check("join", "start it");
            let mut attempts = 0_u32;
            let attempt = || {
                attempts += 1;
                std::future::ready(Err::<(), u32>(attempts))
            };
            let delay = Duration::ZERO;
            let mut retry = Some(Retry { cause, delay });
            let outcome = run(&check, "waiting", attempt, |_, _| retry.take()).await;
            assert_eq!(outcome, Err(2));
            let problem = health.problems().pop();
            assert_eq!(
                problem.map(|problem| format!("{}; {}", problem.cause, problem.fix)),
                expected.map(|fix| format!("waiting: why; {fix}"))
            );
        }
    }
}
