//! This crate is empty: its build script does the work. The more crates depend on this one, the earlier Cargo runs the script.
