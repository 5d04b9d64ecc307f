"""How a scenario waits and observes: it records what upstream does, or waits until Xebec has reached the recorded state."""

import hashlib
import json
import time

from comparison import Outcomes
from testbed import TIMEOUT_SECONDS, Json, within

from ..client import FailedError
from .objects import Look, plain
from .scenario import Scenario
from .world import World

# A state must hold for so many of the world's rounds.
QUIET_ROUNDS = 3
# A state that differs from the recorded one is final when it has held for so many seconds and rounds.
FINAL_SECONDS, FINAL_ROUNDS = 20, 80
RECORDING_QUIET_SECONDS = 2.5
# Controllers sort by times of creation, which have whole seconds.
STEP_SECONDS = 1
# An object or a field is not there yet.
MISSING = (LookupError, TypeError, AttributeError)


class DifferentError(FailedError):
    """The later steps of the scenario would only show the consequences."""


class Observer:
    def __init__(self, scenario: Scenario, world: World, expected: Outcomes | None, is_gate: bool) -> None:
        self.scenario, self.world, self.expected, self.is_gate = scenario, world, expected, is_gate
        self.ns = f"n{hashlib.sha256(scenario.name.encode()).hexdigest()[:6]}o"
        self.seen: Outcomes = {}

    @property
    def is_recording(self) -> bool:
        return self.expected is None

    def has_passed(self, since: tuple[float, int], seconds: float, rounds: float) -> bool:
        return time.monotonic() - since[0] >= seconds and self.world.rounds - since[1] >= rounds

    def is_quiet(self, since: tuple[float, int], seconds: float, rounds: int = QUIET_ROUNDS) -> bool:
        return self.has_passed(max(since, self.world.changed.get(self.ns, since)), seconds, rounds)

    def wait(self, look: Look, seconds: float = 30) -> Json:
        """Returns the first true value, or the last one when the time is over. A loaded machine gets more time."""
        start = self.world.now()
        found: Json = None

        def is_over() -> bool:
            nonlocal found
            try:
                found = look()
            except MISSING:
                found = None
            return bool(found) or self.has_passed(start, seconds, 3 * seconds)

        within(TIMEOUT_SECONDS, is_over, pause=0.1)
        return found

    def quiet(self, seconds: float = 0) -> None:
        """Waits until nothing of the scenario has changed for some rounds and seconds."""
        since = self.world.now()
        self.wait(lambda: self.is_quiet(since, seconds), 90)

    def text(self, value: Json) -> str:
        return json.dumps(plain(value), sort_keys=True).replace(self.ns + "-", "").replace(self.ns, "NS")

    def wanted(self, label: str) -> str:
        return (self.expected or {}).get(f"{self.scenario.name}/{label}", "nothing is recorded")

    def see(self, label: str, look: Look, quiet: float = 0) -> None:
        """Observes a state that lasts. `quiet` is for controllers that act only after some seconds."""
        if self.is_gate and label == "events":
            # A controller that loses a race adds an Event, which stays.
            return
        start = since = self.world.now()
        last, wanted = None, self.wanted(label)
        while not self.has_passed(start, TIMEOUT_SECONDS / 3, 0):
            if self.is_recording:
                is_final = self.is_quiet(since, quiet or RECORDING_QUIET_SECONDS)
            elif last == wanted:
                is_final = self.is_quiet(since, STEP_SECONDS if self.is_gate else 0.6 * (quiet or RECORDING_QUIET_SECONDS))
            else:
                is_final = self.is_quiet(since, quiet + FINAL_SECONDS, FINAL_ROUNDS)
            try:
                value = self.text(look())
            except MISSING as error:
                value = json.dumps(f"not there ({error!r})")
            if value != last:
                last, since = value, self.world.now()
            elif is_final:
                break
            self.world.next_round()
        self.keep(label, str(last))
        if self.scenario.new_leader_after and label.startswith(self.scenario.new_leader_after) and not self.world.leader_changed.is_set():
            self.world.arrive(self.scenario.name)
            self.world.leader_changed.wait()
            self.see(f"{label}, with the new leader", look, quiet)

    def note(self, label: str, value: Json, alternatives: Json = None) -> None:
        """Observes a value once. While recording, `alternatives` lists the values that are as right as this one."""
        text, wanted = self.text(value), self.wanted(label)
        if alternatives and len(alternatives) > 1:
            text = self.text({"any of": alternatives})
        elif wanted.startswith('{"any of"') and json.loads(text) in json.loads(wanted)["any of"]:
            text = wanted
        self.keep(label, text)

    def keep(self, label: str, text: str) -> None:
        case = f"{self.scenario.name}/{label}"
        assert case not in self.seen, case
        self.seen[case] = text
        if not self.is_recording and text != self.wanted(label):
            raise DifferentError(f"{label}\n    expected: {self.wanted(label)}\n    seen:     {text}")
