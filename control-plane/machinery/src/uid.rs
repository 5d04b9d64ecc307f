//! Random ids of objects, requests and tokens.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/uuid`.

/// Returns a new random (version 4) UUID. It uses the thread's random number generator, which is as unpredictable as the kernel's and needs
/// no system call.
pub fn new_uid() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string()
}
