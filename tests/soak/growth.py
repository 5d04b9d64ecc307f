"""Decides which measurements of a soak test keep growing."""

# By process and measurement.
Sample = dict[tuple[str, str], float]

# Growth below this is noise.
TOLERANCES = {"memory, MiB": 4, "threads": 3, "descriptors": 3, "tasks": 3, "metric series": 10, "disk, MiB": 4}


def describe(sample: Sample) -> str:
    """One line with each measurement of all processes."""
    return "; ".join(
        " ".join([f"{name}:", *(f"{value:.0f}" for (_, measurement), value in sample.items() if measurement == name)])
        for name in TOLERANCES
    )


def report(samples: list[Sample]) -> list[str]:
    """Prints the minimum of each third of the run, and returns what grew in both of the later thirds.

    Minimums ignore what a compaction or a timeout frees later. A single rise is a cache that fills, or a new leader.
    """
    thirds = [samples[len(samples) * part // 3 : len(samples) * (part + 1) // 3] for part in range(3)]
    growing = []
    for process, measurement in samples[0]:
        first, second, third = (min(sample[process, measurement] for sample in part) for part in thirds)
        print(f"{process:10} {measurement:14} {first:8.0f} {second:8.0f} {third:8.0f}")
        if min(second - first, third - second) > TOLERANCES[measurement]:
            growing.append(f"{process} {measurement}")
    return growing
