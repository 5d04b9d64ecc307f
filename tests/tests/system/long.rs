//! The parts of `make test-long`, one module each. `make test` leaves them out.

mod cargo_install;
mod clients;
mod import;
mod install;
mod load;
mod master_files;
mod reference;
mod upgrade;
