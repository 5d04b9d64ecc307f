//! Defines the reason and message with which a container's status explains why the container is waiting.

/// The reason and message with which a container's status explains why it is not running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    pub reason: String,
    pub message: String,
}
