//! Counts the nftables transactions that change a given set of tables, from the kernel's notifications.
//!
//! If the count exceeds the number of the caller's own transactions, another program has changed a table. This detects every change, from
//! `nft flush ruleset` to the edit of a single element. This module must not know what the tables hold.

use rtnetlink::sys::{Socket, SocketAddr};

use super::conntrack::{NETLINK_NETFILTER, NLM_F_REQUEST, find, message, messages};
use super::notifications::{Notifications, Received};
use crate::error::NetworkError;

/// The multicast group of changes to nftables.
const NFNLGRP_NFTABLES: u32 = 7;
/// The netlink message type with which nftables (subsystem 10) reports the end of a transaction and the new generation id of its ruleset.
/// `NFT_MSG_GETGEN` requests that id.
const NFT_MSG_NEWGEN: u16 = 0x0a0f;
const NFT_MSG_GETGEN: u16 = 0x0a10;
/// The first netlink attribute. It holds the generation id in a generation message, and the table's name in every other message.
const FIRST_ATTRIBUTE: u16 = 1;

/// Watches the nftables tables with the given names, in all families.
pub(crate) struct TableWatch {
    notifications: Notifications,
    tables: &'static [&'static str],
    /// The nftables generation id up to which transactions have been counted.
    generation: Option<u32>,
    /// Whether the nftables transaction whose notifications are being read changes one of the watched tables.
    touching: bool,
    count: u32,
}

impl TableWatch {
    pub(crate) fn new(tables: &'static [&'static str]) -> Result<TableWatch, NetworkError> {
        Ok(TableWatch {
            notifications: Notifications::open(NETLINK_NETFILTER, &[NFNLGRP_NFTABLES])?,
            tables,
            generation: current_generation(),
            touching: false,
            count: 0,
        })
    }

    /// Waits until an nftables transaction has changed one of the watched tables, so that [`Self::take`] would return a non-zero count. It
    /// is cancel safe.
    pub(crate) async fn changed(&mut self) {
        while self.count == 0 {
            let received = self.notifications.next().await;
            self.read(received);
        }
    }

    /// Returns how many transactions have changed the tables since the last call. A transaction whose notifications were lost is counted
    /// too.
    pub(crate) fn take(&mut self) -> u32 {
        if let Some(received) = self.notifications.waiting() {
            self.read(received);
        }
        std::mem::take(&mut self.count)
    }

    /// Subtracts the caller's `own` transactions from the count of transactions that changed the tables, so that [`Self::changed`] reports
    /// only changes by other programs.
    pub(crate) fn discount(&mut self, own: u32) {
        self.count = self.take().saturating_sub(own);
    }

    /// Processes the nftables notification `first` and all that are queued behind it, and counts the transactions that changed a watched
    /// table.
    fn read(&mut self, first: Received) {
        let (mut next, mut lost) = (Some(first), false);
        while let Some(received) = next {
            lost |= received.is_none();
            for (kind, payload) in messages(received.as_deref().unwrap_or_default()) {
                match generation_in((kind, payload)) {
                    Some(generation) => self.commit(generation),
                    None => self.touching |= self.is_named_in(payload),
                }
            }
            next = self.notifications.waiting();
        }
        if lost {
            self.touching = true;
            match current_generation() {
                Some(generation) => self.commit(generation),
                None => self.count = u32::MAX,
            }
        }
    }

    fn is_named_in(&self, payload: &[u8]) -> bool {
        let name = first_attribute(payload).and_then(|name| name.strip_suffix(b"\0"));
        let mut tables = self.tables.iter();
        tables.any(|table| name == Some(table.as_bytes()))
    }

    fn commit(&mut self, generation: u32) {
        let touching = std::mem::take(&mut self.touching);
        let known = self.generation;
        let new = known.map_or(1, |known| generation.wrapping_sub(known).cast_signed());
        if new > 0 {
            let counted = new.cast_unsigned() - 1 + u32::from(touching);
            self.count = self.count.saturating_add(counted);
            self.generation = Some(generation);
        }
    }
}

fn first_attribute(payload: &[u8]) -> Option<&[u8]> {
    find(payload.get(4..)?, FIRST_ATTRIBUTE)
}

fn generation_in((kind, payload): (u16, &[u8])) -> Option<u32> {
    let id = first_attribute(payload).filter(|_| kind == NFT_MSG_NEWGEN)?;
    Some(u32::from_be_bytes(*id.first_chunk()?))
}

/// The ruleset's generation id, which each transaction raises by one.
fn current_generation() -> Option<u32> {
    let socket = Socket::new(NETLINK_NETFILTER).ok()?;
    socket.set_non_blocking(true).ok()?;
    let request = message(NFT_MSG_GETGEN, NLM_F_REQUEST, &[]);
    // The kernel responds before the call returns.
    socket.send_to(&request, &SocketAddr::new(0, 0), 0).ok()?;
    let (bytes, _) = socket.recv_from_full().ok()?;
    messages(&bytes).find_map(generation_in)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::nft;
    use crate::testbed::{Namespace, missing};

    #[test]
    fn nftables_transactions_are_counted_even_if_their_notifications_are_lost() {
        if let Some(reason) = missing(&["nft", "ip"]) {
            testbed_core::skip::because(reason);
            return;
        }
        Namespace::new().block_on(|| async {
            let mut watch = TableWatch::new(&["ours"]).expect("netlink");
            let nft = async |text: &str| nft::apply("test", text).await.expect(text);
            nft("add table ip theirs\n").await;
            assert_eq!(watch.take(), 0);
            nft("add table ip ours\nadd chain ip ours a\nadd chain ip ours b\n").await;
            nft("delete chain ip ours b\n").await;
            assert_eq!(watch.take(), 2);
            nft("add chain ip theirs a\n").await;
            nft("add chain ip theirs b\n").await;
            while watch.notifications.waiting().is_some() {}
            watch.read(None);
            assert_eq!(watch.take(), 2);
            nft("add chain ip theirs c\n").await;
            assert_eq!(watch.take(), 0);
        });
    }
}
