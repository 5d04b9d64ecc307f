//! This crate has no code. Cargo enables only the features that the selected packages ask for, so `cargo test -p CRATE` would compile most
//! dependencies again. `scripts/check.sh` selects this package too, whose manifest asks for the features of the whole workspace.
