//! Random ids of objects, requests and tokens.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/uuid`.

/// A UUID of version 4. The thread's generator is as unpredictable as the kernel's, and needs no system call.
pub fn new_uid() -> String {
    uuid::Builder::from_random_bytes(rand::random())
        .into_uuid()
        .to_string()
}
