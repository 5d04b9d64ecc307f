//! A range with a minimum and a maximum, and saturating addition and multiplication.

use std::ops::{Add, Mul};

/// The bounds of a cost or a size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Range {
    pub min: u64,
    pub max: u64,
}

pub(super) const UNKNOWN: Range = Range { min: 0, max: u64::MAX };

impl Range {
    pub(super) const fn fixed(value: u64) -> Range {
        Range { min: value, max: value }
    }

    pub(super) fn union(self, other: Range) -> Range {
        Range { min: self.min.min(other.min), max: self.max.max(other.max) }
    }

    /// Returns the smallest range that contains all of `ranges`, or the range from 0 to 0 if there are none.
    pub(super) fn around(ranges: impl Iterator<Item = Range>) -> Range {
        ranges.reduce(Range::union).unwrap_or_default()
    }

    /// Multiplies both bounds by `factor`, rounding up.
    pub(super) fn scaled(self, factor: f64) -> Range {
        let scale = |value: u64| (value as f64 * factor).ceil() as u64;
        Range { min: scale(self.min), max: scale(self.max) }
    }
}

impl Add for Range {
    type Output = Range;

    fn add(self, other: Range) -> Range {
        Range { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }
}

impl Mul for Range {
    type Output = Range;

    fn mul(self, other: Range) -> Range {
        Range { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }
}
