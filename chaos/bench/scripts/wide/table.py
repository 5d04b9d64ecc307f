"""Turns the results of one or two systems into a Markdown table."""

from collections.abc import Sequence
from dataclasses import astuple
from pathlib import Path
from statistics import median

from .measure import Cost
from .run import Results, Row

# Smaller costs are noise, such as a line in a log. A ratio takes them to be this large.
LEAST_SECONDS, LEAST_BYTES = 1e-5, 4096
MISSING = "–"


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:.1f}" if value >= 1 else f"{value:.2f}"


def median_cost(results: Results, row: Row) -> Cost | None:
    rounds = results.costs.get(row)
    return Cost(*map(median, zip(*map(astuple, rounds), strict=True))) if rounds else None


def figures(cost: Cost | None) -> list[str]:
    return [number(cost.wall * 1000), number(cost.cpu * 1000), f"{cost.written / 1000:,.0f}"] if cost else [MISSING] * 3


def compare(first: Cost, second: Cost, goal: float) -> tuple[list[str], str]:
    """Returns the ratios of wall time, CPU time and bytes, and the row's mark."""
    wall = first.wall / second.wall
    cpu = max(first.cpu, LEAST_SECONDS) / max(second.cpu, LEAST_SECONDS)
    written = max(first.written, LEAST_BYTES) / max(second.written, LEAST_BYTES)
    # No server reaches the goal if the client's own work takes longer than the goal allows.
    is_client_bound = second.client_cpu > first.wall / goal or second.client_cpu > 0.75 * second.wall
    has_writes = max(first.written, second.written) > goal * LEAST_BYTES
    # The idle CPU use is an estimate, whose error would dominate a smaller remainder.
    is_mostly_idle = any(cost.idle_cpu > cost.cpu for cost in (first, second))
    ratios = [(wall, not is_client_bound), (cpu, not is_mostly_idle), (written, has_writes)]
    worst = min((ratio for ratio, counts in ratios if counts), default=goal)

    def cell(ratio: float, counts: bool) -> str:
        if not counts:
            return f"({number(ratio)})"
        return f"**{number(ratio)}**" if ratio < goal else number(ratio)

    cells = [cell(*ratios[0]), cell(*ratios[1]), cell(*ratios[2]) if has_writes else ""]
    return cells, "!!" if worst < goal / 2 else "!" if worst < goal else ""


def render(systems: Sequence[Results], goal: float) -> str:
    names = [Path(results.system).name for results in systems]
    if len(set(names)) < len(names):
        names = ["first", "second"]
    is_comparison = len(systems) == 2
    header = ["Row", "Size"]
    for unit in ("ms", "CPU ms", "KB"):
        header += [f"{name} {unit}" for name in names] + ["Ratio"] * is_comparison
    lines = [header + ["Mark"] * is_comparison]
    lines.append(["---"] * len(lines[0]))
    rows = list(dict.fromkeys(row for results in reversed(systems) for row in results.costs))
    steps = [step for step, _ in rows]
    for row in sorted(rows, key=lambda row: steps.index(row[0])):
        costs = [median_cost(results, row) for results in systems]
        columns, marks = [figures(cost) for cost in costs], []
        if is_comparison:
            first, second = costs
            ratios, mark = compare(first, second, goal) if first and second else ([""] * 3, "")
            columns, marks = [*columns, ratios], [mark]
        lines.append([*row, *(cell for measure in zip(*columns, strict=True) for cell in measure), *marks])
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
