//! This crate is empty: its build script checks the build prerequisites. Cargo runs that script earlier if more crates depend on this one.
