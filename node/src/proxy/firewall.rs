//! Both kinds of firewall behind one face: a plan becomes rules, and the kernel gets them.
//!
//! It must not decide what the rules are.

use super::iptables::{self, JUMPS, OURS, text::Tables};
use super::nftables::text::{Ruleset, difference, full};
use super::nftables::{self, TABLE};
use super::plan::Plan;
use super::{ProxyConfig, ProxyError};
use crate::config::ProxyMode;
use crate::network::iptables::{Place, RuleWatch, ensure, is_installed, remove, restore, save};
use crate::network::{NetworkError, TableWatch, apply_nft};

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

    /// From what there is to these. What is unknown or refused is replaced as a whole.
    pub(super) async fn apply(&self, before: Option<&Rules>) -> Result<(), NetworkError> {
        if before == Some(self) {
            return Ok(());
        }
        match self {
            Rules::Nftables(new) => {
                if let Some(Rules::Nftables(old)) = before {
                    match change_nftables(old, new).await {
                        Ok(()) => return Ok(()),
                        Err(error) => tracing::warn!(%error, "replacing all service rules"),
                    }
                }
                apply_nft("xebec", &full(TABLE, new)).await?;
                remove_iptables().await;
            }
            Rules::Iptables(new) => {
                if let Some(Rules::Iptables(old)) = before {
                    match restore(&new.since(old)).await {
                        Ok(()) => return Ok(()),
                        Err(error) => tracing::warn!(%error, "replacing all service rules"),
                    }
                }
                replace_iptables(new).await?;
                remove_nftables().await;
            }
        }
        Ok(())
    }
}

async fn change_nftables(old: &Ruleset, new: &Ruleset) -> Result<(), NetworkError> {
    for step in difference(TABLE, old, new) {
        apply_nft("xebec", &step).await?;
    }
    Ok(())
}

async fn replace_iptables(new: &Tables) -> Result<(), NetworkError> {
    let left = Tables::left_behind(&save().await?);
    restore(&new.since(&left)).await?;
    for jump in JUMPS {
        ensure(jump, Place::First).await?;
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
        if !saved.contains(OURS) {
            return Ok(());
        }
        for jump in JUMPS {
            remove(jump).await?;
        }
        restore(&Tables::default().since(&Tables::left_behind(&saved))).await
    };
    if let Err(error) = removed.await {
        tracing::warn!(%error, "the rules of proxy mode iptables are still there");
    }
}

async fn remove_nftables() {
    let text = format!("add table {TABLE}\ndelete table {TABLE}\n");
    if let Err(error) = apply_nft("xebec", &text).await {
        tracing::debug!(%error, "the rules of proxy mode nftables may still be there");
    }
}

/// Notices when somebody else deletes the rules, as firewall services do when they are restarted.
pub(super) enum Watch {
    Nftables(TableWatch),
    Iptables(RuleWatch),
}

impl Watch {
    pub(super) fn new(mode: ProxyMode) -> Result<Watch, ProxyError> {
        Ok(match mode {
            ProxyMode::Iptables => Watch::Iptables(RuleWatch::new()),
            ProxyMode::Nftables => Watch::Nftables(TableWatch::new()?),
        })
    }

    /// Waits until they are gone.
    pub(super) async fn lost(&mut self) {
        match self {
            Watch::Nftables(tables) => tables.gone(TABLE).await,
            // One jump of each table stands for all of it.
            Watch::Iptables(rules) => rules.gone(&[JUMPS[0], JUMPS[3]]).await,
        }
    }
}
