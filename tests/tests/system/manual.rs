//! The commands of the README and the manual, run as written.

mod pages;
mod readme;
