//! A contiguous range of a kind's keys. A key is `NAMESPACE/NAME`, or `NAME` for cluster-scoped kinds.

use std::ops::Bound;

use bytes::Bytes;

use crate::storage::store::KeyRange;

/// The range of keys from `start` (inclusive) to `end` (exclusive).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Keys {
    /// The common prefix of all keys in the range: `NAMESPACE/`, or empty.
    prefix: String,
    start: String,
    /// The exclusive upper bound of the key range, or empty if the range has none.
    end: String,
    is_object: bool,
}

impl Keys {
    /// Returns the keys in a namespace, or all keys if `namespace` is empty.
    pub fn in_namespace(namespace: &str) -> Self {
        let (prefix, end) = match namespace {
            "" => Default::default(),
            // `0` comes right behind the slash.
            _ => (format!("{namespace}/"), format!("{namespace}0")),
        };
        Self { start: prefix.clone(), prefix, end, is_object: false }
    }

    /// Narrows the range to the key of the object `name`.
    pub fn of_object(self, name: &str) -> Self {
        let start = format!("{}{name}", self.prefix);
        Self { prefix: self.prefix, end: format!("{start}\0"), start, is_object: true }
    }

    /// Returns the part of this key range that starts at the key `from`. `from` is given without the range's namespace prefix.
    pub fn starting_at(&self, from: &str) -> Self {
        let mut start = format!("{}{from}", self.prefix).max(self.start.clone());
        if !self.end.is_empty() {
            start = start.min(self.end.clone());
        }
        Self { start, ..self.clone() }
    }

    /// Returns `key` without the range's common prefix.
    pub fn relative<'k>(&self, key: &'k str) -> &'k str {
        key.strip_prefix(&self.prefix).unwrap_or(key)
    }

    /// Returns the object's key if this key range covers a single named object, and `None` otherwise.
    pub fn object(&self) -> Option<&str> {
        self.is_object.then_some(self.start.as_str())
    }

    pub fn contain(&self, key: &str) -> bool {
        key >= self.start.as_str() && (self.end.is_empty() || key < self.end.as_str())
    }

    /// Returns the range's bounds, for use with a map that is sorted by key.
    pub fn bounds(&self) -> (Bound<&str>, Bound<&str>) {
        let end = match self.end.as_str() {
            "" => Bound::Unbounded,
            end => Bound::Excluded(end),
        };
        (Bound::Included(&self.start), end)
    }

    /// Returns the corresponding range in the store, where the kind's keys have the prefix `kind`.
    pub fn in_store(&self, kind: &str) -> KeyRange {
        KeyRange {
            start: Bytes::from(format!("{kind}{}", self.start)),
            end: match self.end.as_str() {
                "" => KeyRange::prefix(kind.as_bytes()).end,
                end => Bytes::from(format!("{kind}{end}")),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Checks that a client gets only the keys within its request's namespace and name, whatever start key it sends. Also checks that a
        /// membership test, the bounds for the cache and the range for the store all select the same keys.
        #[test]
        fn key_range_selects_the_same_keys_in_membership_tests_cache_scans_and_store_reads(
            keys in prop::collection::btree_set("[a-b.0-]{1,3}/[a-b.0-]{1,3}", 0..40),
            namespace in "[a-b.0-]{0,3}",
            name in proptest::option::of("[a-b.0-]{1,3}"),
            from in "[a-b./0~-]{0,5}\0?",
        ) {
            let mut scope = Keys::in_namespace(&namespace);
            if let Some(name) = name.as_deref().filter(|_| !namespace.is_empty()) {
                scope = scope.of_object(name);
            }
            let prefix = if namespace.is_empty() { String::new() } else { format!("{namespace}/") };
            let wanted = |key: &&String| {
                key.strip_prefix(&prefix).is_some_and(|rest| {
                    rest >= from.as_str()
                        && (namespace.is_empty() || name.as_ref().is_none_or(|name| name == rest))
                })
            };
            let expect: BTreeSet<&String> = keys.iter().filter(wanted).collect();
            let scope = scope.starting_at(&from);
            let contained: BTreeSet<&String> = keys.iter().filter(|key| scope.contain(key)).collect();
            let ranged: BTreeSet<&String> = keys.range::<str, _>(scope.bounds()).collect();
            let stored = scope.in_store("/registry/x/");
            let read = |key: &&String| {
                let key = format!("/registry/x/{key}");
                key.as_bytes() >= &stored.start[..] && key.as_bytes() < &stored.end[..]
            };
            let read: BTreeSet<&String> = keys.iter().filter(read).collect();
            prop_assert_eq!(&contained, &expect);
            prop_assert_eq!(&ranged, &expect);
            prop_assert_eq!(&read, &expect);
        }
    }
}
