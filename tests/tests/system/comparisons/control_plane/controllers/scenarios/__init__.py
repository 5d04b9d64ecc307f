"""Importing this registers all scenarios. Where one comes from a public report, its decorator names that."""

from . import (
    autoscaling,
    budgets_and_owners,
    daemon_sets,
    deployments,
    jobs,
    leaders,
    nodes,
    scheduler,
    scheduler_walks,
    services,
    stateful_sets,
    volumes,
    walks,
)

__all__ = [
    "autoscaling",
    "budgets_and_owners",
    "daemon_sets",
    "deployments",
    "jobs",
    "leaders",
    "nodes",
    "scheduler",
    "scheduler_walks",
    "services",
    "stateful_sets",
    "volumes",
    "walks",
]
