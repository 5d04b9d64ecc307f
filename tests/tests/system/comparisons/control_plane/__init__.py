"""The comparisons of the control plane with upstream's: its controllers and scheduler, and its API."""
