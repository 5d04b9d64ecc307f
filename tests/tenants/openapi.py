"""From a kind's OpenAPI schema to its extreme objects. Nothing here calls the API."""

import json
from collections.abc import Iterator
from dataclasses import dataclass

from examples import ALTERNATIVES, STRINGS, TYPES
from testbed import Json

# Names of fields, and `ITEM` for the first item of a list.
FieldPath = tuple[str, ...]
ITEM = "0"

# The highest and the lowest values, by format or type. Of each list, the first that is accepted counts.
EXTREMES: dict[str, tuple[list[Json], list[Json]]] = {
    "int32": ([2**31 - 1, 100_000, 65535, 0o777, 100], [-(2**31), 0]),
    "int64": ([2**63 - 1, 2**32, 2**31 - 1], [-(2**63), 0]),
    "IntOrString": ([2**31 - 1, 65535], [f"{2**63 - 1}%", -(2**31), 0]),
    "Quantity": (["9e30", str(2**63 - 1)], [str(-(2**63)), "1n"]),
    "Time": (["9999-12-31T23:59:59Z", "9999-12-30T22:00:00Z"], ["0000-01-01T00:00:00Z"]),
    "MicroTime": (["9999-12-31T23:59:59.000000Z", "9999-12-30T22:00:00.000000Z"], ["0000-01-01T00:00:00.000000Z"]),
}
# A tenant cannot set these in a new object.
NOT_WRITABLE = {"status", "managedFields", "ephemeralContainers", "creationTimestamp", "deletionTimestamp"}


def numbered(example: Json, numbers: range) -> list[Json]:
    """Copies that differ in their names, ports and addresses."""
    text = json.dumps(example)

    def one(n: int) -> str:
        address = f"198.18.{n // 256 % 256}.{n % 256}"
        return text.replace('"#port"', str(n % 65534 + 1)).replace("#ip", address).replace("#", str(n))

    return list(json.loads(f"[{','.join(map(one, numbers))}]"))


@dataclass(frozen=True)
class Shape:
    """The schema of one field."""

    definitions: Json
    schema: Json
    field: str = ""
    name: str = ""

    def resolve(self, schema: Json, field: str) -> "Shape":
        name = schema.get("allOf", [schema])[0].get("$ref", "").split("/")[-1]
        return Shape(self.definitions, self.definitions.get(name, schema), field, name)

    def child(self, step: str) -> "Shape":
        if step == ITEM:
            return self.resolve(self.schema.get("items") or self.schema["additionalProperties"], self.field)
        return self.resolve(self.schema["properties"][step], step)

    @property
    def is_collection(self) -> bool:
        return "items" in self.schema or "additionalProperties" in self.schema

    @property
    def extremes(self) -> tuple[list[Json], list[Json]]:
        if "additionalProperties" in self.schema:
            high, low = ([{"memory": value, "cpu": value} for value in end] for end in self.child(ITEM).extremes)
            return high + [{"storage": value["cpu"]} for value in high], low
        return EXTREMES.get(self.name.split(".")[-1] or self.schema.get("format"), ([], []))

    def fields(self, path: FieldPath = ()) -> Iterator[tuple[FieldPath, "Shape"]]:
        """Every field below, parents first. The spec of a pod is visited in Pods, and not again in each template."""
        yield path, self
        if self.name.endswith((".PodSpec", ".JobSpec")) and len(path) > 1:
            return
        for step in [ITEM] if "items" in self.schema else self.schema.get("properties", {}):
            if step not in NOT_WRITABLE:
                yield from self.child(step).fields((*path, step))

    def example(self) -> Json:
        for name, example in TYPES.items():
            if self.name.endswith(f".{name}"):
                return example
        match self.schema.get("type"):
            case "array":
                return [self.child(ITEM).example()]
            case "string":
                return STRINGS.get(self.field, self.schema.get("enum", ["s#"])[0])
            case "integer":
                return "#port"
            case _:
                return {name: self.child(name).example() for name in self.schema.get("required", [])}

    def items(self, count: int) -> Json:
        """So many different items of this list or map."""
        values = numbered(self.child(ITEM).example(), range(1, count + 1))
        if "items" in self.schema:
            return values
        prefix = "example.org/" if self.child(ITEM).name.endswith("Quantity") else self.field[0]
        return {f"{prefix}{n}": value for n, value in enumerate(values)}

    def put(self, whole: Json, path: FieldPath, value: Json) -> Json:
        """A copy with the value at the path. Lists and maps keep what they have, and what is missing on the way is made up."""
        if not path:
            if isinstance(whole, dict):
                return whole | value
            return whole + value if isinstance(whole, list) else value
        whole = whole or numbered(self.example(), range(1))[0]
        step, child = path[0], self.child(path[0])
        if step == ITEM:
            return [child.put(whole[0], path[1:], value), *whole[1:]]
        rivals = {name for group in ALTERNATIVES if step in group for name in group}
        kept = {name: field for name, field in whole.items() if name not in rivals}
        return {**kept, step: child.put(whole.get(step), path[1:], value)}
