//! The container runtime is killed or replaced, and its disk loses power.
