//! System tests that use the Kubernetes API as its clients do.

mod aggregation;
mod authorization;
mod basics;
mod careless_tenant;
mod crds;
mod custom_resources;
mod device_allocation;
mod input_files;
mod kube_client;
mod logins;
mod master_names;
mod metadata_owners;
mod priority_and_fairness;
mod protobuf_client;
mod proxy_variables;
mod scale_to_zero;
mod scopes;
mod security;
