//! Empty: the build script does the work. Cargo runs it the earlier the more crates depend on this one.
