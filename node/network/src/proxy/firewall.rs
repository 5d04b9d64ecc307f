//! Both kinds of firewall behind one face: a plan becomes rules, and the kernel gets them.
//!
//! It must not decide what the rules are.

use super::ProxyConfig;
use super::ProxyMode;
use super::iptables::{
    self, JUMPS, MARKER_COMMENT,
    text::{Chains, Tables},
};
use super::nftables::{self, TABLE};
use super::plan::Plan;
use crate::error::NetworkError;
use crate::kernel::iptables::{
    RulePosition, RuleWatch, Saved, ensure, is_installed, remove, restore, save,
};
use crate::kernel::nft;
use crate::kernel::ruleset::{Ruleset, difference, full};
use crate::kernel::table_watch::TableWatch;

/// All rules, as the kind of firewall has them.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rules {
    Nftables(Ruleset),
    Iptables(Tables),
}

impl Rules {
    pub(super) fn of(plan: &Plan, config: &ProxyConfig) -> Rules {
        match config.mode {
            ProxyMode::Nftables => Rules::Nftables(nftables::rules_of(plan, config)),
            ProxyMode::Iptables => Rules::Iptables(iptables::rules_of(plan, config)),
        }
    }

    /// From what there is to these. What is unknown or refused is replaced as a whole. Gives the number of transactions on the table
    /// of mode nftables.
    pub(super) async fn apply(&self, before: Option<&Rules>) -> Result<u32, NetworkError> {
        let mut transactions = 0;
        if before == Some(self) {
            return Ok(transactions);
        }
        match self {
            Rules::Nftables(new) => {
                if let Some(Rules::Nftables(old)) = before {
                    match change_nftables(old, new, &mut transactions).await {
                        Ok(()) => return Ok(transactions),
                        Err(error) => {
                            tracing::warn!(%error, "partial sync of service rules failed; replacing all rules")
                        }
                    }
                }
                nft::apply("xebec", &full(TABLE, new)).await?;
                transactions += 1;
                remove_iptables().await;
            }
            Rules::Iptables(new) => {
                if let Some(Rules::Iptables(old)) = before {
                    match restore(&new.since(old)).await {
                        Ok(()) => return Ok(transactions),
                        Err(error) => {
                            tracing::warn!(%error, "partial sync of service rules failed; replacing all rules")
                        }
                    }
                }
                replace_iptables(new).await?;
                remove_nftables().await;
            }
        }
        Ok(transactions)
    }
}

async fn change_nftables(old: &Ruleset, new: &Ruleset, done: &mut u32) -> Result<(), NetworkError> {
    for step in difference(TABLE, old, new) {
        nft::apply("xebec", &step).await?;
        *done += 1;
    }
    Ok(())
}

async fn replace_iptables(new: &Tables) -> Result<(), NetworkError> {
    let left = Tables::left_behind(&save().await?);
    restore(&new.since(&left)).await?;
    for jump in JUMPS {
        ensure(jump, RulePosition::First).await?;
    }
    Ok(())
}

/// Clears away the rules of both modes.
pub(crate) async fn remove_rules() {
    remove_nftables().await;
    remove_iptables().await;
}

/// Clears away the rules of a former run in the other mode.
async fn remove_iptables() {
    if !is_installed() {
        return;
    }
    let removed = async {
        let saved = save().await?;
        if !saved.contains(MARKER_COMMENT) {
            return Ok(());
        }
        for jump in JUMPS {
            remove(jump).await?;
        }
        restore(&Tables::default().since(&Tables::left_behind(&saved))).await
    };
    if let Err(error) = removed.await {
        tracing::warn!(%error, "failed to remove the rules of proxy mode iptables");
    }
}

async fn remove_nftables() {
    let text = format!("add table {TABLE}\ndelete table {TABLE}\n");
    if let Err(error) = nft::apply("xebec", &text).await {
        tracing::debug!(%error, "failed to remove the rules of proxy mode nftables");
    }
}

/// Notices when somebody else changes the rules, as firewall services do when they are restarted.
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

    /// Whether the kernel has rules of this mode.
    pub(super) async fn has_rules(&self) -> bool {
        match self.kind {
            Kind::Nftables(_) => nft::has_rules(TABLE, "nat-prerouting", "jump services").await,
            Kind::Iptables(_) => save().await.is_ok_and(|text| is_whole(&text, None)),
        }
    }

    /// Waits until the rules may have changed. Cancel safe.
    pub(super) async fn changed(&mut self) {
        match &mut self.kind {
            _ if self.lost => {}
            Kind::Nftables(table) => table.changed().await,
            Kind::Iptables(rules) => rules.changed().await,
        }
    }

    /// Whether somebody has changed the rules since the last call. `rules` are those that were written, if any were.
    pub(super) async fn were_changed(&mut self, rules: Option<&Rules>) -> bool {
        let changed = match &mut self.kind {
            Kind::Nftables(table) => table.take() > 0,
            Kind::Iptables(watch) => {
                watch.take() && save().await.is_ok_and(|text| !is_whole(&text, rules))
            }
        };
        std::mem::take(&mut self.lost) || changed
    }

    /// The proxy has made so many transactions itself; none if it failed, after which it replaces all rules anyway.
    pub(super) fn applied(&mut self, transactions: Option<u32>) {
        if let Kind::Nftables(table) = &mut self.kind {
            let seen = table.take();
            self.lost = transactions.is_some_and(|own| seen > own);
        }
    }
}

/// Whether what `iptables-save` shows has the jumps, and the chains of these rules.
fn is_whole(text: &str, rules: Option<&Rules>) -> bool {
    let saved = Saved::parse(text);
    let has = |table, chains: &Chains| {
        let mut chains = chains.iter();
        chains.all(|(chain, rules)| saved.matches(table, chain, rules))
    };
    let chains = match rules {
        Some(Rules::Iptables(tables)) => has("nat", &tables.nat) && has("filter", &tables.filter),
        _ => true,
    };
    chains && JUMPS.iter().all(|jump| saved.has(*jump))
}
