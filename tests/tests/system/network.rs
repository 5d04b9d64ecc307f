//! The network: policies, load balancers, the paths between nodes, both address families, DNS.

mod addresses;
mod dns;
mod families;
mod firewall;
mod hosts;
mod own;
mod pod_ips;
mod policies;
mod service_cidrs;
