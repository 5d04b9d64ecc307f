//! A budget of a limited resource that many holders share, and that no single holder can exhaust. A holder may reserve more only if the
//! total that it would then hold is at most the amount that would remain free for the others.

use foldhash::HashMap;
use parking_lot::Mutex;

/// The reservations against a shared budget: the amount that each holder has reserved, keyed by the holder's id, and the total.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    by_holder: HashMap<u64, usize>,
    total: usize,
}

impl Holdings {
    pub fn allows(&self, holder: u64, more: usize, limit: usize) -> bool {
        self.of(holder) + more <= limit.saturating_sub(self.total + more)
    }

    pub fn of(&self, holder: u64) -> usize {
        self.by_holder.get(&holder).copied().unwrap_or_default()
    }

    pub fn add(&mut self, holder: u64, amount: usize) {
        *self.by_holder.entry(holder).or_default() += amount;
        self.total += amount;
    }

    pub fn remove(&mut self, holder: u64, amount: usize) {
        self.total -= amount;
        match self.of(holder) - amount {
            0 => self.by_holder.remove(&holder),
            left => self.by_holder.insert(holder, left),
        };
    }
}

/// A limited amount of a resource that many holders reserve parts of. One holder can reserve at most half of it, a second holder at most
/// half of the rest, and so on.
#[derive(Debug)]
pub struct Budget {
    holdings: Mutex<Holdings>,
    limit: usize,
}

/// An amount that is reserved from a [`Budget`]. It is given back to the budget when this value is dropped.
#[derive(Debug)]
pub struct Reservation<'a> {
    budget: &'a Budget,
    holder: u64,
    amount: usize,
}

impl Budget {
    pub fn new(limit: usize) -> Self {
        Self { holdings: Mutex::default(), limit }
    }

    /// Creates a reservation for `holder` that initially takes nothing from the budget.
    pub fn reservation(&self, holder: u64) -> Reservation<'_> {
        Reservation { budget: self, holder, amount: 0 }
    }
}

impl Reservation<'_> {
    /// Grows the reservation to at least `amount`. Returns `false` if the holder would exceed its share.
    pub fn grow_to(&mut self, amount: usize) -> bool {
        if amount <= self.amount {
            return true;
        }
        let (mut holdings, more) = (self.budget.holdings.lock(), amount - self.amount);
        let is_allowed = holdings.allows(self.holder, more, self.budget.limit);
        if is_allowed {
            holdings.add(self.holder, more);
            self.amount = amount;
        }
        is_allowed
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.budget.holdings.lock().remove(self.holder, self.amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_holder_may_reserve_at_most_half_of_what_the_others_left_of_a_shared_budget() {
        let budget = Budget::new(64);
        let mut all = [1, 2, 3].map(|holder| budget.reservation(holder));
        for (reservation, most) in all.iter_mut().zip([32, 16, 8]) {
            assert!(reservation.grow_to(most) && !reservation.grow_to(most + 1));
        }
        assert!(!budget.reservation(1).grow_to(1));
        drop(all);
        assert!(budget.holdings.lock().by_holder.is_empty());
        assert!(budget.reservation(1).grow_to(32));
    }
}
