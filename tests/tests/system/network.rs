//! System tests of the network: NetworkPolicies, load balancers, the paths between nodes, both IP families, and DNS.

mod addresses;
mod changes;
mod dns;
mod families;
mod firewall;
mod hosts;
mod own;
mod pod_ips;
mod policies;
mod probes;
mod service_cidrs;
