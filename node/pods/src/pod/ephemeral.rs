//! Decides when to start ephemeral containers (KEP-277, `kubectl debug`). They are added to a running pod, started once and never
//! restarted, and they do not affect the pod's phase or readiness. This module does no I/O.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff;
use node_core::spec::ephemeral::containers;

use super::actions::Action;
use super::decide::start;
use crate::observed::{Observed, State};

/// Adds a start action for each ephemeral container that has never run, even while init containers are still running.
pub(super) fn decide(pod: &Pod, observed: &Observed, now: Timestamp, actions: &mut Vec<Action>) {
    for container in containers(pod) {
        let last = observed.latest(&container.name);
        if last.is_none_or(|c| c.state == State::Created) {
            actions.push(start(pod, &container, observed, now));
        }
    }
}
