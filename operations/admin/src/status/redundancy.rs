//! The part of `xebec status` that reports whether the cluster can currently tolerate the loss of a master.

use masters::redundancy::{PEER, Redundancy};

use super::masters::Master;

/// Returns the report on whether the cluster can lose a master. Of the masters that check all views, it uses the leader's report, or else
/// that of the one that sees the most healthy voters. Returns `None` if no master responds.
pub(super) fn of(masters: &[Master]) -> Option<Redundancy> {
    let views = masters.iter().filter_map(|master| {
        let (own, _) = master.report.as_ref().ok()?;
        Some((master.member.leads, own.redundancy.as_ref()?))
    });
    let (_, best) = views.max_by_key(|(leads, view)| (view.unknown_views.is_some(), *leads, view.healthy_voters))?;
    let mut best = best.clone();
    // A machine that does not respond at all is reported already.
    for down in masters.iter().filter(|master| !master.is_up()) {
        let name = format!(" {}", down.member.name);
        best.problems.retain(|(who, problem)| problem.check != PEER || !who.ends_with(&name));
    }
    Some(best)
}
