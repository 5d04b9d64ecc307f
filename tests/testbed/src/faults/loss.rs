//! Partitions and lossy links: a host's nftables drop what it receives from certain addresses.

use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};

use crate::command::run;
use crate::host::Host;

/// A packet loss fault: a host does not receive a percentage of the packets from one source address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketLoss {
    pub from: Ipv4Addr,
    pub percent: u64,
}

impl Host {
    /// Replaces the host's packet loss rules with `losses`. All other packets are received.
    pub fn set_losses(&self, losses: &[PacketLoss]) -> Result<()> {
        if self.namespace().is_none() {
            ensure!(losses.is_empty(), "loopback has no links to cut");
            return Ok(());
        }
        let loaded = run(self.command("nft").args(["-f", "-"]), &ruleset(losses))?.ok();
        loaded.map(drop).with_context(|| format!("nft refuses {losses:?}"))
    }
}

fn ruleset(losses: &[PacketLoss]) -> String {
    let mut text = "table ip testbed\ndelete table ip testbed\n".to_owned();
    if losses.is_empty() {
        return text;
    }
    text += "table ip testbed { chain in {\n";
    text += "type filter hook input priority 0; policy accept;\n";
    for PacketLoss { from, percent } in losses {
        let share = match percent {
            100.. => String::new(),
            percent => format!("numgen random mod 100 < {percent} "),
        };
        text += &format!("ip saddr {from} {share}drop\n");
    }
    text + "}\n}\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_packet_loss_rules_replace_the_former_ones() {
        let from = Ipv4Addr::new(10, 0, 0, 1);
        let rules = ruleset(&[100, 20].map(|percent| PacketLoss { from, percent }));
        assert!(rules.starts_with("table ip testbed\ndelete table ip testbed\n"));
        assert!(rules.contains("ip saddr 10.0.0.1 drop\n"));
        assert!(rules.contains("ip saddr 10.0.0.1 numgen random mod 100 < 20 drop\n"));
    }
}
