//! This crate has no code. It exists for its build script, which checks the prerequisites for building. Cargo schedules that script earlier
//! in the build the more crates depend on this one.
