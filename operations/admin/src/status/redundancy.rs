//! The part of `xebec status` that reports whether the cluster can currently tolerate the loss of a master.

use masters::redundancy::{PEER, Redundancy};

use super::masters::Master;

/// Returns the best informed master's report on whether the cluster can lose a master, or `None` if no master responds.
pub(super) fn of(masters: &[Master]) -> Option<Redundancy> {
    let views = masters.iter().filter_map(|master| {
        let (own, _) = master.report.as_ref().ok()?;
        Some((master.member.leads, own.redundancy.as_ref()?))
    });
    let (_, best) = views.max_by_key(|(leads, view)| rank(view, *leads))?;
    let mut best = best.clone();
    // A machine that does not respond at all is reported already.
    for down in masters.iter().filter(|master| !master.is_up()) {
        let name = format!(" {}", down.member.name);
        best.problems.retain(|(who, problem)| problem.check != PEER || !who.ends_with(&name));
    }
    // A quorum is of no use without a master that serves the API, and a witness serves none.
    let serving = masters.iter().filter(|master| master.report.is_ok()).count();
    best.healthy_voters = best.healthy_voters.min(best.voters / 2 + serving);
    Some(best)
}

/// Orders reports by how much they can be trusted. A master without a leader may be cut off, and one of 0.6 checks only its own view.
fn rank(view: &Redundancy, leads: bool) -> impl Ord + use<> {
    (!view.lacks_leader, view.unknown_views.is_some(), leads, view.healthy_voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_of_an_upgraded_master_is_preferred_unless_that_master_is_cut_off() {
        let older = Redundancy { healthy_voters: 2, ..Redundancy::default() };
        let newer =
            |lacks_leader| Redundancy { lacks_leader, unknown_views: Some(Vec::new()), ..Redundancy::default() };
        assert!(rank(&newer(false), false) > rank(&older, true));
        assert!(rank(&newer(true), false) < rank(&older, false));
    }
}
