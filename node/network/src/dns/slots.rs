//! Limits the number of concurrent DNS queries. The last quarter of the slots is reserved for clients that use less than a quarter of the
//! slots.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

pub(super) struct Slots {
    limit: usize,
    /// The number of DNS queries in progress: in total, and for each client address.
    taken: Mutex<(usize, HashMap<IpAddr, usize>)>,
}

/// A permit for one concurrent DNS query of one client. It is released when this value is dropped.
pub(super) struct Slot(Arc<Slots>, IpAddr);

impl Slots {
    pub(super) fn new(limit: usize) -> Arc<Slots> {
        Arc::new(Slots { limit, taken: Mutex::default() })
    }

    pub(super) fn take(self: &Arc<Self>, client: IpAddr) -> Option<Slot> {
        let (all, clients) = &mut *self.taken.lock();
        let own = clients.get(&client).copied().unwrap_or(0);
        let quarter = self.limit / 4;
        (*all < self.limit - quarter || *all < self.limit && own < quarter).then(|| {
            *all += 1;
            clients.insert(client, own + 1);
            Slot(self.clone(), client)
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let (all, clients) = &mut *self.0.taken.lock();
        *all -= 1;
        if let Some(own @ 2..) = clients.remove(&self.1) {
            clients.insert(self.1, own - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_use_up_the_limit_on_concurrent_dns_queries() {
        let slots = Slots::new(8);
        let take_all = |n| Vec::from_iter(std::iter::from_fn(|| slots.take([10, 42, 0, n].into())));
        let taken = [1, 2, 3, 4, 5].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [6, 2, 0, 0, 0]);
        drop(taken);
        assert_eq!(*slots.taken.lock(), (0, HashMap::new()));
    }
}
