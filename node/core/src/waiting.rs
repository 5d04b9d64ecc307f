//! The reason and message with which a status explains a delay.

/// Why a container does not run, in status' words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    pub reason: String,
    pub message: String,
}
