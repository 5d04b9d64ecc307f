//! System tests of nodes that run real containers.

mod agent;
mod basics;
mod cgroups;
mod devices;
mod everyday;
mod eviction;
mod full;
mod gc;
mod hung_mount;
mod new_fields;
mod offline;
mod pod_certificates;
mod pods;
mod pods_api;
mod proxy;
mod read_only;
mod runtime;
mod self_fence;
mod settings;
mod shutdown;
mod static_pods;
mod tunnel;
mod unknown_pods;
