"""Scenarios for the controllers and the scheduler, on nodes that are only simulated."""
