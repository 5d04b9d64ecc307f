//! Merges the permissions of a user's roles into the key ranges that the user may read and write.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/auth/range_perm_cache.go`.

use bytes::Bytes;
use raft_store::{KeyRange, RangeEnd};
use xebec_proto::authpb::Permission;
use xebec_proto::authpb::permission::Type;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Read,
    Write,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Bound {
    Key(Bytes),
    Infinity,
}

/// The key ranges that a user may access, for each [`Operation`]: sorted half-open intervals with gaps between them.
#[derive(Debug)]
pub(super) struct Permissions([Vec<(Bound, Bound)>; 2]);

impl Permissions {
    pub fn new(granted: &[&Permission]) -> Self {
        Self([Type::Read, Type::Write].map(|wanted| {
            // Older etcds stored empty keys, which grant nothing there.
            let granted = granted
                .iter()
                .filter(|p| !p.key.is_empty() && [wanted as i32, Type::Readwrite as i32].contains(&p.perm_type));
            let ranges = granted.map(|p| KeyRange::from_etcd(p.key.clone(), p.range_end.clone()));
            let mut intervals: Vec<_> = ranges.map(|range| interval(&range)).collect();
            intervals.retain(|(start, end)| start < end);
            intervals.sort();
            intervals.dedup_by(|(start, end), (_, earlier_end)| {
                let touches = start <= earlier_end;
                if touches && end > earlier_end {
                    *earlier_end = end.clone();
                }
                touches
            });
            intervals
        }))
    }

    pub fn cover(&self, operation: Operation, range: &KeyRange) -> bool {
        let (intervals, (start, end)) = (&self.0[operation as usize], interval(range));
        let begun = &intervals[..intervals.partition_point(|(first, _)| *first <= start)];
        begun.last().is_some_and(|(_, limit)| start < *limit && end <= *limit)
    }
}

/// Returns whether the permission covers at least one key.
pub(super) fn is_valid(permission: &Permission) -> bool {
    let range = KeyRange::from_etcd(permission.key.clone(), permission.range_end.clone());
    !range.key.is_empty() && range.contains(&range.key)
}

fn interval(range: &KeyRange) -> (Bound, Bound) {
    let end = match &range.end {
        RangeEnd::Single => Bound::Key([&range.key[..], &[0]].concat().into()),
        RangeEnd::Before(end) => Bound::Key(end.clone()),
        RangeEnd::Unbounded => Bound::Infinity,
    };
    (Bound::Key(range.key.clone()), end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn permission() -> impl Strategy<Value = Permission> {
        (0..3, "[a-e]\0?", "|\0|[a-e]\0?").prop_map(|(perm_type, key, end)| Permission {
            perm_type,
            key: key.into(),
            range_end: end.into(),
        })
    }

    fn range(permission: &Permission) -> KeyRange {
        KeyRange::from_etcd(permission.key.clone(), permission.range_end.clone())
    }

    proptest! {
        #[test]
        fn permissions_cover_a_key_range_exactly_if_they_cover_each_of_its_keys(
            granted in prop::collection::vec(permission(), 0..8),
            asked in permission().prop_filter("has keys", is_valid),
        ) {
            let keys = (b'a'..=b'f').flat_map(|c| [vec![c], vec![c, 0], vec![c, 0, 0]]);
            let is_readable = |key: Vec<u8>| granted.iter().any(|p| p.perm_type != Type::Write as i32 && range(p).contains(&key));
            let expect = keys.filter(|key| range(&asked).contains(key)).all(is_readable);
            let permissions = Permissions::new(&Vec::from_iter(&granted));
            prop_assert_eq!(permissions.cover(Operation::Read, &range(&asked)), expect);
        }
    }
}
