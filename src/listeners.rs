//! The health check `connections`, which fails while one of this process's listeners is full.

use health::Health;
use tokio_util::task::AbortOnDropHandle;

const FIX: &str =
    "`ss -tn` shows who holds the connections; stop those clients, or raise the service's limit of open files";

/// Keeps the check up to date until the returned handle is dropped.
pub fn report(health: &Health) -> AbortOnDropHandle<()> {
    let (check, mut full) = (health.check("connections", FIX), net_util::accept::full_listeners());
    AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            let names = full.borrow_and_update().clone();
            check.record_causes(
                names.iter().map(|name| format!("{name} has too many connections, and accepts no more")),
            );
            if full.changed().await.is_err() {
                return;
            }
        }
    }))
}
