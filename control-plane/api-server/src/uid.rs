//! Random ids of objects, requests and tokens.

/// A UUID of version 4. The thread's generator is as unpredictable as the kernel's, and needs no system call.
pub(crate) fn new() -> String {
    uuid::Builder::from_random_bytes(rand::random())
        .into_uuid()
        .to_string()
}
