//! Access to the kernel's network: netlink, conntrack, `nft` and `iptables`, network namespaces and modules.
//!
//! It must not know what the rules and routes are for.
//!
//! Upstream: `pkg/util/iptables`, `pkg/proxy/conntrack`.

pub(crate) mod conntrack;
pub(crate) mod iptables;
pub(crate) mod modules;
pub(crate) mod netlink;
pub(crate) mod netns;
pub(crate) mod nft;
pub(crate) mod notifications;
pub(crate) mod program;
pub(crate) mod ruleset;
pub(crate) mod table_watch;
