//! Access to the kernel's networking: netlink, conntrack, `nft` and `iptables`, network namespaces and kernel modules.
//!
//! This module must not depend on what the rules and routes are used for.
//!
//! Upstream: `pkg/util/iptables`, `pkg/proxy/conntrack`.

pub(crate) mod conntrack;
pub(crate) mod extra_address;
pub(crate) mod iptables;
pub(crate) mod modules;
pub(crate) mod netlink;
pub(crate) mod netns;
pub(crate) mod nft;
pub(crate) mod notifications;
pub(crate) mod program;
pub(crate) mod ruleset;
pub(crate) mod table_watch;
