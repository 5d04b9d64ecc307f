//! The long-running tests, with one module for each part of `make test-long`. `make test-all` does not run them.

mod cargo_install;
mod clients;
mod hosts;
mod import;
mod install;
mod load;
mod master_files;
mod reference;
mod upgrade;
