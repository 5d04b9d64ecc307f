//! A memory budget for transaction responses: a short request may have a long response, and many clients may ask at once.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{Error, limits};

/// The number of response bytes that one semaphore permit represents.
const UNIT: usize = 1024;

/// The memory budget that all responses in progress share.
pub struct ResponseBudget {
    permits: Arc<Semaphore>,
    timeout: Duration,
}

/// A reservation of memory for one transaction response, out of a budget that all responses share. The sender of the response holds it
/// until the response is sent. Dropping it releases the memory.
#[derive(Debug, Default)]
pub struct ResponsePermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl ResponseBudget {
    pub fn new(timeout: Duration) -> Self {
        Self { permits: Arc::new(Semaphore::new(limits::TXN_RESPONSES_BYTES / UNIT)), timeout }
    }

    /// Waits until the budget admits a response of this size. Short responses are always admitted.
    pub async fn acquire(&self, bytes: usize) -> Result<ResponsePermit, Error> {
        if bytes <= limits::SHORT_RANGE_BYTES {
            return Ok(ResponsePermit::default());
        }
        let units = bytes.min(limits::TXN_RESPONSES_BYTES) / UNIT;
        let permit = self.permits.clone().acquire_many_owned(units as u32);
        match tokio::time::timeout(self.timeout, permit).await {
            Ok(Ok(permit)) => Ok(ResponsePermit { _permit: Some(permit) }),
            Ok(Err(_)) => Err(Error::Stopped),
            Err(_) => Err(Error::TooManyRequests),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_transaction_responses_wait_for_the_memory_budget_and_small_ones_do_not() {
        let response_budget = ResponseBudget::new(Duration::from_millis(20));
        let most = limits::MAX_TXN_RESPONSE_BYTES;
        let held = [response_budget.acquire(most).await.unwrap(), response_budget.acquire(most).await.unwrap()];
        let short = response_budget.acquire(limits::SHORT_RANGE_BYTES).await;
        assert!(short.is_ok());
        let refused = response_budget.acquire(limits::SHORT_RANGE_BYTES + UNIT).await;
        assert_eq!(refused.unwrap_err(), Error::TooManyRequests);
        drop(held);
        assert!(response_budget.acquire(most).await.is_ok());
    }
}
