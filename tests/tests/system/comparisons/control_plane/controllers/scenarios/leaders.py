"""Scenarios of the other files once more, on three masters whose leader is killed midway. Upstream's programs restart there."""

from ..scenario import scenario
from . import (
    budgets_and_owners,
    daemon_sets,
    deployments,
    jobs,
    scheduler,
    services,
    stateful_sets,
    volumes,
)

for run, label in [
    (deployments.deployment_scaled_and_changed_while_paused, "paused"),
    (deployments.deployment_recreate_waits_for_old_pods, "old pods linger"),
    (daemon_sets.daemonset_broken_surge_is_not_done, "stuck"),
    (stateful_sets.statefulset_partition, "partly"),
    (stateful_sets.statefulset_scaled_down_and_up_at_once, "down"),
    (jobs.job_backoff_per_index, "first failure"),
    (jobs.job_success_policy, "met"),
    (budgets_and_owners.collector_in_the_foreground, "blocked"),
    (scheduler.preemption_keeps_the_room_for_its_pod, "nominated"),
    (services.slices_mirror_endpoints, "mirrored"),
    (volumes.volume_protected_released_and_lost, "in use"),
]:
    scenario(name=run.__name__.replace("_", "-") + "-new-leader", new_leader_after=label)(run)
