//! Tests that run the commands of the README and the manual as they are written there.

mod pages;
mod readme;
