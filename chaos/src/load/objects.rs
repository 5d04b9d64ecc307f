//! Store clients that read and write three kinds of test objects: registers (single keys), lists that are appended to, and pairs of keys
//! that are written together. Each object is used for a while and then replaced by a new one, which keeps the search space of the checkers
//! small.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::caller::Caller;
use super::pause;
use crate::history::{By, Condition, Key, Seen, Space, Transaction, Value};

/// The number of keys that the workload uses as read-write registers at any one time.
const REGISTERS: usize = 6;
const LISTS: usize = 3;
const PAIRS: usize = 3;
/// The number of calls after which the workload stops using one of its test objects (a key, a list or a pair of keys), and continues with a
/// new one.
const CALLS_PER_OBJECT: u32 = 150;

/// Decides which test objects (registers, lists and pairs of keys) the clients currently use. Each kind has a fixed number of slots, each
/// with one object and a counter of calls. After a fixed number of calls, a slot moves on to a new object.
#[derive(Default)]
pub struct Objects {
    registers: [Cell<u32>; REGISTERS],
    lists: [Cell<u32>; LISTS],
    pairs: [Cell<u32>; PAIRS],
}

/// Increments the call counter `slots[slot]`, and returns the number of the test object that this call should use. Each slot uses one
/// object for `CALLS_PER_OBJECT` calls, and then moves on to a new object.
fn number(slots: &[Cell<u32>], slot: usize) -> u32 {
    let calls = slots[slot].get();
    slots[slot].set(calls + 1);
    let (slot, slots) = (slot as u32, slots.len() as u32);
    slot + slots * (calls / CALLS_PER_OBJECT)
}

pub async fn run(mut caller: Caller, objects: Rc<Objects>, mean: Duration) {
    while !caller.stopping() {
        let (kind, slot) = (caller.random.below(100), caller.random.next_u64() as usize);
        match kind {
            0..55 => register(&mut caller, number(&objects.registers, slot % REGISTERS)).await,
            55..75 => list(&mut caller, number(&objects.lists, slot % LISTS)).await,
            _ => pair(&mut caller, number(&objects.pairs, slot % PAIRS)).await,
        }
        pause(&mut caller.random, mean).await;
    }
}

async fn register(caller: &mut Caller, number: u32) {
    let key = Key::new(Space::Register, number, 0);
    let value = caller.value();
    match caller.random.below(100) {
        0..40 => drop(caller.write(Vec::new(), vec![(key, Some(value))]).await),
        40..65 => drop(caller.read(&[key]).await),
        65..72 => {
            let transaction = Transaction { reads: vec![key], serializable: true, ..Default::default() };
            caller.transact(transaction).await;
        }
        kind => {
            let Some(seen) = caller.read(&[key]).await else {
                return;
            };
            let seen = seen.into_iter().next().flatten();
            let deletes = kind >= 95 && seen.is_some();
            let condition = condition(caller, key, seen.as_ref());
            caller.write(vec![condition], vec![(key, (!deletes).then_some(value))]).await;
        }
    }
}

/// Builds the condition that the key is unchanged since it was seen. It compares either the value or the modification revision, at random.
fn condition(caller: &mut Caller, key: Key, seen: Option<&Seen>) -> Condition {
    let modified = seen.map_or(0, |seen| seen.mod_revision);
    Condition {
        key,
        value: seen.map(|seen| seen.value.clone()),
        by: if caller.random.percent(50) { By::Value } else { By::Modified(modified) },
    }
}

async fn list(caller: &mut Caller, number: u32) {
    let key = Key::new(Space::List, number, 0);
    let Some(seen) = caller.read(&[key]).await else {
        return;
    };
    if caller.random.percent(30) {
        return;
    }
    let seen = seen.into_iter().next().flatten();
    let element = caller.value();
    let longer: Value = match &seen {
        Some(seen) => format!("{},{element}", seen.value).into(),
        None => element,
    };
    let condition = condition(caller, key, seen.as_ref());
    caller.write(vec![condition], vec![(key, Some(longer))]).await;
}

async fn pair(caller: &mut Caller, number: u32) {
    let keys = [Key::new(Space::Pair, number, 0), Key::new(Space::Pair, number, 1)];
    let values = [caller.value(), caller.value()];
    let writes: Vec<_> = keys.into_iter().zip(values.map(Some)).collect();
    match caller.random.below(100) {
        0..30 => drop(caller.write(Vec::new(), writes).await),
        30..60 => drop(caller.read(&keys).await),
        _ => {
            let Some(seen) = caller.read(&keys).await else {
                return;
            };
            let mut conditions = Vec::new();
            for (key, seen) in keys.into_iter().zip(&seen) {
                conditions.push(condition(caller, key, seen.as_ref()));
            }
            caller.write(conditions, writes).await;
        }
    }
}
