//! Divides the server's seats among priority levels: by their shares, and by their recent demand.
//!
//! Upstream: KEP-1040, "Borrowing"; `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/conc_alloc.go`.

use std::time::Duration;

/// How often the server's seats are redistributed among the priority levels.
pub const BORROWING_PERIOD: Duration = Duration::from_secs(10);
/// The fraction of the smoothed seat demand that carries over into the next period. It gives a half-life of five minutes.
const SMOOTHING: f64 = 0.977;

/// The seat demand of a priority level during one period: statistics of the number of seats that its requests held or waited for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    pub high_watermark: f64,
    pub average: f64,
    pub deviation: f64,
}

/// The concurrency limits of one priority level, and the level's demand for concurrency. Both are counted in seats, the unit of API
/// Priority and Fairness.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allocation {
    pub is_exempt: bool,
    pub nominal: f64,
    pub lower: f64,
    pub upper: f64,
    pub current: f64,
    pub demand: Demand,
    pub smoothed: f64,
}

impl Allocation {
    pub fn observe(&mut self, demand: Demand) {
        let envelope = demand.average + demand.deviation;
        self.smoothed = envelope.max(SMOOTHING * self.smoothed + (1.0 - SMOOTHING) * envelope);
        self.demand = demand;
    }

    /// Returns the minimum number of seats for the priority level. The minimum follows the level's peak demand, so a level that has lent
    /// seats to others gets them back as soon as it needs them.
    fn floor(&self) -> f64 {
        if self.is_exempt {
            self.demand.high_watermark.max(self.lower)
        } else {
            self.demand.high_watermark.min(self.nominal).max(self.lower)
        }
    }

    pub fn target(&self) -> f64 {
        self.floor().max(self.smoothed)
    }

    fn at(&self, fraction: f64) -> f64 {
        (fraction * self.target()).min(self.upper).max(self.floor())
    }
}

/// Sets the current seat limit of each priority level. Returns the fraction of its target number of seats that each level gets.
pub(crate) fn allocate(levels: &mut [&mut Allocation]) -> f64 {
    let sum = |is_exempt: bool, of: &dyn Fn(&Allocation) -> f64| -> f64 {
        let some = levels.iter().filter(|level| level.is_exempt == is_exempt);
        some.map(|level| of(level)).sum()
    };
    let all: f64 = levels.iter().map(|level| level.nominal).sum();
    let left = all - sum(true, &Allocation::floor);
    let (lower, floor) = (sum(false, &|level| level.lower), sum(false, &Allocation::floor));
    let (mut fraction, mut too_much) = (0.0, if left > floor { all } else { 0.0 });
    for _ in 0..f64::MANTISSA_DIGITS {
        let middle = f64::midpoint(fraction, too_much);
        if sum(false, &|level| level.at(middle)) > all {
            too_much = middle;
        } else {
            fraction = middle;
        }
    }
    for level in levels {
        let seats = if level.is_exempt {
            level.floor()
        } else if left <= lower {
            level.lower
        } else if left <= floor {
            level.lower + (level.floor() - level.lower) * (left - lower) / (floor - lower)
        } else {
            level.at(fraction)
        };
        level.current = seats.round();
    }
    fraction
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_priority_level_gets_seats_by_its_demand_between_its_lower_and_upper_limit() {
        let level = |nominal, lower, upper| Allocation {
            is_exempt: nominal == 0.0,
            nominal,
            lower,
            upper,
            ..Allocation::default()
        };
        for (demands, expect) in [
            ([0, 0, 0], [0, 100, 100]),
            ([0, 900, 0], [0, 180, 20]),
            ([0, 0, 900], [0, 70, 130]),
            ([0, 900, 60], [0, 140, 60]),
            ([0, 900, 100], [0, 100, 100]),
            ([80, 900, 900], [80, 60, 60]),
            ([500, 900, 900], [500, 20, 20]),
        ] {
            let mut levels = [level(0.0, 0.0, 200.0), level(100.0, 20.0, 300.0), level(100.0, 20.0, 130.0)];
            for (level, seats) in levels.iter_mut().zip(demands.map(f64::from)) {
                level.observe(Demand { high_watermark: seats, average: seats, deviation: 0.0 });
            }
            allocate(&mut levels.each_mut());
            assert_eq!(levels.map(|l| l.current as u32), expect, "{demands:?}");
        }
    }
}
