//! fake-servers: the peers that the API server calls, for tests: admission webhooks and node agents.

mod agent;
mod webhook;

pub use agent::tunnel;
pub use webhook::{HookServer, allowed, denied, patched};
