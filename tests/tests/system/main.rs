//! The whole-system tests: the real binary and real clients, by subject.

mod addons;
mod api;
mod chaos;
mod comparisons;
mod history;
mod import;
mod k3s;
mod long;
mod manual;
mod masters;
mod migrate;
mod monitoring;
mod network;
mod node;
mod packages;
mod raw_client;
mod recovery;
mod reference;
mod software;
mod store;
mod test_clusters;
mod tools;
mod ui;
mod upgrade;
mod volumes;
