//! A common interface to both proxy modes, nftables and iptables. It has the selected mode render a plan as rules, and writes those rules
//! to the kernel.
//!
//! This module itself must not decide what the rules are.

use super::ProxyConfig;
use super::ProxyMode;
use super::iptables::{
    self, DNAT_JUMPS, DNS_JUMPS, JUMPS, MARKER_COMMENT,
    text::{Chains, Tables},
};
use super::nftables::{Table, table_name};
use super::plan::Plan;
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::iptables::{RuleWatch, Saved, ensure, is_installed, remove, restore, save};
use crate::kernel::nft;
use crate::kernel::ruleset::{Ruleset, Set, full, full_keeping_dynamic_sets};
use crate::kernel::table_watch::TableWatch;

/// The proxy rules that are currently in the kernel for one IP family.
#[derive(Debug)]
pub(super) enum Rules {
    Nftables(Table),
    Iptables(Tables),
}

impl Rules {
    /// Replaces all rules in the kernel with those of `plan`. In nftables mode, adds the number of transactions on the table to
    /// `transactions`.
    pub(super) async fn replace(
        plan: &Plan,
        config: &ProxyConfig,
        transactions: &mut u32,
    ) -> Result<Rules, NetworkError> {
        let family = config.family();
        match config.mode {
            ProxyMode::Nftables => {
                let (table, all) = Table::new(plan, config);
                replace_table(&table_name(family), &all, transactions).await?;
                remove_iptables(family).await;
                Ok(Rules::Nftables(table))
            }
            ProxyMode::Iptables => {
                let new = iptables::rules_of(plan, config);
                let text = save(family).await?;
                restore(family, &new.since(&Tables::left_behind(&text))).await?;
                let saved = Saved::parse(&text);
                let moves = DNAT_JUMPS.map(|jump| saved.move_behind_owner(jump)).concat();
                let dns_moves = DNS_JUMPS.map(|jump| saved.move_before_dnat(jump)).concat();
                restore(family, &format!("*nat\n{moves}{dns_moves}COMMIT\n")).await?;
                for jump in JUMPS {
                    ensure(family, jump).await?;
                }
                remove_nftables(family).await;
                Ok(Rules::Iptables(new))
            }
        }
    }

    /// Updates the kernel's rules to those of `plan`, writing only what has changed. `before` holds the previous entries of the changed
    /// Services and the previous host ports, as [`Plan::merge`] returns them.
    pub(super) async fn change(
        mut self,
        before: &Plan,
        plan: &Plan,
        config: &ProxyConfig,
        transactions: &mut u32,
    ) -> Result<Rules, NetworkError> {
        if before.services.is_empty() && before.host_ports == plan.host_ports {
            return Ok(self);
        }
        match &mut self {
            Rules::Nftables(table) => {
                for step in table.change(before, plan, config) {
                    nft::apply("xebec", &step).await?;
                    *transactions += 1;
                }
            }
            Rules::Iptables(old) => {
                let new = iptables::rules_of(plan, config);
                if new != *old {
                    restore(config.family(), &new.since(old)).await?;
                    *old = new;
                }
            }
        }
        Ok(self)
    }
}

/// Replaces the proxy's nftables table. Clients with session affinity keep their endpoints, unless another program has made the table
/// unusable.
async fn replace_table(table: &str, new: &Ruleset, transactions: &mut u32) -> Result<(), NetworkError> {
    if new.sets.values().any(Set::is_dynamic) {
        let steps = full_keeping_dynamic_sets(table, &nft::outline(table).await, new);
        let kept = async {
            for step in steps.iter().filter(|step| !step.is_empty()) {
                nft::apply("xebec", step).await?;
                *transactions += 1;
            }
            Ok::<_, NetworkError>(())
        };
        match kept.await {
            Ok(()) => return Ok(()),
            Err(error) => {
                tracing::warn!(%error, "failed to keep session affinity; replacing the whole table")
            }
        }
    }
    nft::apply("xebec", &full(table, new)).await?;
    *transactions += 1;
    Ok(())
}

/// Removes the service proxy's rules of both modes, nftables and iptables, for both IPv4 and IPv6.
pub(crate) async fn remove_rules() {
    remove_other_families(&[]).await;
}

/// Removes the proxy's nftables and iptables rules for each IP family that is not in `kept`. Such rules are left from an earlier run, when
/// the cluster still had that family.
pub(super) async fn remove_other_families(kept: &[IpFamily]) {
    for family in [IpFamily::V4, IpFamily::V6] {
        if !kept.contains(&family) {
            remove_nftables(family).await;
            remove_iptables(family).await;
        }
    }
}

/// Removes the iptables rules that a previous run in iptables mode has left.
async fn remove_iptables(family: IpFamily) {
    // Without a listing, as on a kernel without IPv6, there are no rules either.
    let saved = if is_installed(family) { save(family).await.unwrap_or_default() } else { String::new() };
    if !saved.contains(MARKER_COMMENT) {
        return;
    }
    let removed = async {
        for jump in JUMPS.into_iter().chain(DNS_JUMPS) {
            remove(family, jump).await?;
        }
        restore(family, &Tables::default().since(&Tables::left_behind(&saved))).await
    };
    if let Err(error) = removed.await {
        tracing::warn!(%error, "failed to remove the rules of proxy mode iptables");
    }
}

async fn remove_nftables(family: IpFamily) {
    let table = table_name(family);
    if let Err(error) = nft::apply("xebec", &format!("add table {table}\ndelete table {table}\n")).await {
        tracing::debug!(%error, "failed to remove the rules of proxy mode nftables");
    }
}

/// Detects when another program changes the proxy's rules, as firewall services do when they are restarted.
pub(super) struct Watch {
    kind: Kind,
    lost: bool,
}

enum Kind {
    Nftables(TableWatch),
    Iptables(RuleWatch),
}

impl Watch {
    pub(super) fn new(mode: ProxyMode) -> Result<Watch, NetworkError> {
        let kind = match mode {
            ProxyMode::Iptables => Kind::Iptables(RuleWatch::new(&["nat", "filter"])?),
            ProxyMode::Nftables => Kind::Nftables(TableWatch::new(&["xebec"])?),
        };
        Ok(Watch { kind, lost: false })
    }

    /// Returns whether the kernel has the service proxy's rules for this IP family. It checks nftables or iptables, according to the proxy
    /// mode.
    pub(super) async fn has_rules(&self, family: IpFamily) -> bool {
        match self.kind {
            Kind::Nftables(_) => nft::has_rules(&table_name(family), "dnat-prerouting", "jump services").await,
            Kind::Iptables(_) => save(family).await.is_ok_and(|text| is_whole(&text, None)),
        }
    }

    /// Waits until the proxy's nftables or iptables rules in the kernel may have changed. This method is cancel safe.
    pub(super) async fn changed(&mut self) {
        match &mut self.kind {
            _ if self.lost => {}
            Kind::Nftables(table) => table.changed().await,
            Kind::Iptables(rules) => rules.changed().await,
        }
    }

    /// Returns whether another program has changed the firewall rules since the last call. `rules` holds, for each IP family, the rules
    /// that the proxy has written, if any.
    pub(super) async fn were_changed(&mut self, rules: &[(IpFamily, Option<&Rules>)]) -> bool {
        let changed = match &mut self.kind {
            Kind::Nftables(table) => table.take() > 0,
            Kind::Iptables(watch) => {
                let (due, mut changed) = (watch.take(), false);
                for (family, rules) in if due { rules } else { &[] } {
                    changed |= save(*family).await.is_ok_and(|text| !is_whole(&text, *rules));
                }
                changed
            }
        };
        std::mem::take(&mut self.lost) || changed
    }

    /// Records how many nftables transactions the proxy itself has made, so that changes by other programs can be detected. `None` means
    /// that the proxy's update failed, after which it replaces all rules anyway.
    pub(super) fn applied(&mut self, transactions: Option<u32>) {
        if let Kind::Nftables(table) = &mut self.kind {
            let seen = table.take();
            self.lost = transactions.is_some_and(|own| seen > own);
        }
    }
}

/// Returns whether the `iptables-save` output `text` contains all of the proxy's jump rules, and all chains of `rules` with their expected
/// content.
fn is_whole(text: &str, rules: Option<&Rules>) -> bool {
    let saved = Saved::parse(text);
    let has = |table, chains: &Chains| {
        let mut chains = chains.iter();
        chains.all(|(chain, rules)| saved.matches(table, chain, rules))
    };
    let chains = match rules {
        Some(Rules::Iptables(tables)) => {
            has("nat", &tables.nat)
                && has("filter", &tables.filter)
                && DNAT_JUMPS.iter().all(|jump| saved.is_behind_owner(*jump))
                && DNS_JUMPS.iter().all(|jump| saved.is_before_dnat(*jump))
        }
        _ => true,
    };
    chains && JUMPS.iter().all(|jump| saved.has(*jump))
}
