#!/usr/bin/env python3
"""Adds a version of Kubernetes to the schema table and the table of enums in control-plane/machinery/data, and prints what it changes.

Only facts are taken, and no sentences:
  --definitions   the release's types as JSON Schema, OpenAPI v2 or v3: names, types, required fields, list types and merge keys
  --go            the Go API types: pointers, omitempty, inlined structs, defaults, enums, feature gates and protobuf numbers
A field that only one of them has is an error. Without them, the changes of a version that the table already has are printed.
The tables keep the versions of lib/features. control-plane/machinery/src/schema/table.rs describes the format.
"""

import argparse
import json
import re
import sys
from dataclasses import dataclass
from typing import Any

from kubernetes_sources import (
    DATA,
    GoField,
    GoSources,
    Rows,
    keyed,
    lines_of,
    locate,
    merged,
    metrics_documents,
    read_text,
    supported_minors,
    write_text,
)

Json = dict[str, Any]

SCHEMA, ENUMS = DATA + "schema.txt.gz", DATA + "enums.txt"
SCALARS = {
    "io.k8s.apimachinery.pkg.api.resource.Quantity": "q",
    "io.k8s.apimachinery.pkg.util.intstr.IntOrString": "x",
    "io.k8s.apimachinery.pkg.apis.meta.v1.Time": "T",
    "io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime": "M",
}
GO_SCALARS = {"s": "string", "t": "bool", "i": "int32", "l": "int64", "d": "float64", "b": "[]uint8",
              "q": "resource.Quantity", "x": "intstr.IntOrString", "T": "v1.Time", "M": "v1.MicroTime"}
# The types that hold any JSON value.
OPAQUE = ("FieldsV1", "RawExtension", "JSON", "JSONSchemaPropsOrArray", "JSONSchemaPropsOrBool", "JSONSchemaPropsOrStringArray")
# The gates of fields whose `+featureGate` marker is missing or wrong. None means that upstream does not simply drop the field.
GATES = {
    ("authentication.v1.TokenRequestSpec", "attestations"): "APIServerWebhookAuthenticationToken",
    ("core.v1.ContainerStatus", "stopSignal"): None,
    ("core.v1.Lifecycle", "stopSignal"): "ContainerStopSignals",
    ("core.v1.TypedObjectReference", "namespace"): None,
    ("core.v1.VolumeMountStatus", "volumeStatus"): "ImageVolumeWithDigest",
    ("core.v1.VolumeProjection", "podCertificate"): "PodCertificateRequest",
    ("storage.v1.CSIDriverSpec", "storageCapacity"): None,
}


@dataclass
class Facts:
    """What Go's source says about a field."""
    source: GoField
    options: list[str]
    go_type: str
    number: str | None
    embeds: list[tuple[str, str]]
    package: str

    def marker(self, name: str) -> str | None:
        return next((marker.split("=", 1)[1] for marker in self.source.markers if marker.startswith(name + "=")), None)


def load_definitions(paths: list[str], minor: int) -> dict[str, Json]:
    """Merges the types of all documents. A type that documents share differs only in its kinds."""
    texts = [read_text(path) for path in sorted(paths)] + metrics_documents(minor)
    definitions: dict[str, Json] = {}
    for document in map(json.loads, texts):
        types = document.get("$defs") or document.get("definitions") or document.get("components", {}).get("schemas", {})
        for name, schema in types.items():
            kinds = definitions.setdefault(name, schema).get("x-kubernetes-group-version-kind", [])
            for kind in schema.get("x-kubernetes-group-version-kind", []):
                if kind not in kinds:
                    kinds.append(kind)
    return definitions


def json_type(schema: Json) -> str:
    kind = schema.get("type", "")
    return str(kind[0] if isinstance(kind, list) else kind)


def type_code(schema: Json) -> str:
    if target := schema.get("$ref") or schema.get("allOf", [{}])[0].get("$ref"):
        name = target.rsplit("/", 1)[1]
        return SCALARS.get(name, "@" + name)
    kind, form = json_type(schema), schema.get("format", "")
    if kind == "array":
        return "[" + type_code(schema["items"])
    if kind == "object" and "additionalProperties" in schema:
        return "{" + type_code(schema["additionalProperties"])
    if kind == "string":
        return {"byte": "b", "date-time": "T"}.get(form, "s")
    if kind == "integer":
        return {"int32": "i", "int64": "l"}[form]
    return {"boolean": "t", "number": "d"}.get(kind, "*")


def path_of(definition: str) -> tuple[str, str]:
    """io.k8s.api.apps.v1.Deployment -> (api/apps/v1, Deployment)"""
    parts = definition.split(".")
    return "/".join(parts[2:-1]), parts[-1]


def spelled(go_type: str, path: str, imports: dict[str, str]) -> str:
    """Returns a type as Go's reflect package prints it: with the last element of its package's path."""
    if found := re.match(r"(\*|\[\])(.*)", go_type):
        return found[1] + spelled(found[2], path, imports)
    if found := re.match(r"map\[([\w.]+)\](.*)", go_type):
        return f"map[{spelled(found[1], path, imports)}]{spelled(found[2], path, imports)}"
    if "." not in go_type and go_type[0].islower():
        return {"byte": "uint8"}.get(go_type, go_type)
    package, name = locate(go_type, path, imports)
    return package.split("/")[-1] + "." + name


def struct_fields(go: GoSources, path: str, name: str, embeds: list[tuple[str, str]]) -> dict[str, Facts]:
    """Returns the fields of a struct by their JSON names, including those of inlined structs."""
    package, found = go.package(path), {}
    if name not in package.structs and name in package.named:
        target, imports = package.named[name]
        return struct_fields(go, *locate(target, path, imports), embeds)
    for field in package.structs.get(name, []):
        tag = re.search(r'json:"([^"]*)"', field.tags)
        if not tag or tag[1] == "-":
            continue
        json_name, *options = tag[1].split(",")
        go_type = field.go_type.lstrip("*")
        tagged = re.search(r'protobuf:"\w+,(\d+),', field.tags)
        number = tagged and package.numbers.get((name, (field.name or json_name or go_type.split(".")[-1]).lower()), tagged[1])
        if json_name:
            found[json_name] = Facts(field, options, spelled(go_type, path, field.imports), number, embeds, path)
        else:
            where, target = locate(go_type, path, field.imports)
            found = struct_fields(go, where, target, embeds + [(target, number or "0")]) | found
    return found


def derived_go_type(code: str) -> str:
    """Returns the Go type that follows from a type code. A field records its Go type only where that differs."""
    if code.startswith("@"):
        path, name = path_of(code[1:])
        return path.split("/")[-1] + "." + name
    if code[0] in "[{":
        return {"[": "[]", "{": "map[string]"}[code[0]] + derived_go_type(code[1:])
    return GO_SCALARS.get(code, "*")


def default_of(go: GoSources, facts: Facts) -> object:
    """Returns the value of the field's `+default` marker, or None."""
    stated = facts.marker("default")
    if constant := re.fullmatch(r"ref\((\w+)\)", stated or ""):
        return go.constant(facts.package, constant[1])
    return json.loads(stated) if stated else None


def has_zero_default(code: str, facts: Facts) -> bool:
    """Returns whether OpenAPI v3 publishes the zero value as the field's default, because Go cannot tell it from an unset field."""
    if facts.source.go_type.startswith("*"):
        return False
    if code.startswith("@"):
        return code.split(".")[-1] not in OPAQUE
    return code in "stild" and "omitempty" not in facts.options and facts.go_type != "v1.Duration"


def field_line(go: GoSources, definition: str, name: str, holder: Json, facts: Facts) -> str:
    schema = holder["properties"][name]
    code, default = type_code(schema), default_of(go, facts)
    flags = {"r": name in holder.get("required", []), "p": facts.source.go_type.startswith("*"), "o": "omitempty" in facts.options,
             "z": "omitzero" in facts.options, "d": not default and (default is not None or has_zero_default(code, facts))}
    keys = schema.get("x-kubernetes-list-map-keys")
    attributes = {
        "D": default and json.dumps(default, separators=(",", ":")),
        "L": schema.get("x-kubernetes-list-type", "") + (":" + ",".join(keys) if keys else ""),
        "M": schema.get("x-kubernetes-map-type"),
        "S": schema.get("x-kubernetes-patch-strategy"),
        "K": schema.get("x-kubernetes-patch-merge-key"),
        "N": facts.number,
        "V": ",".join(f"{struct}:{number}" for struct, number in facts.embeds),
        "G": re.sub(r"\]\*", "]", facts.go_type) != derived_go_type(code) and facts.go_type,
        "F": GATES.get((definition.removeprefix("io.k8s.api."), name), (facts.marker("featureGate") or "").split(",")[0]),
    }
    words = ["F", name, code, "".join(flag for flag, holds in flags.items() if holds) or "-"]
    return " ".join(words + [f"{key}={value}" for key, value in attributes.items() if value])


def definition_line(name: str, schema: Json) -> str:
    if name in SCALARS:
        form = "scalar"
    elif "properties" not in schema:
        form = "any" if name.split(".")[-1] in OPAQUE else "empty"
    else:
        form = schema.get("x-kubernetes-map-type", "-")
    words = ["T", name, form]
    words += ["{group}/{version}/{kind}".format(**kind) for kind in schema.get("x-kubernetes-group-version-kind", [])]
    if "x-kubernetes-unions" in schema:
        words.append("U=" + json.dumps(schema["x-kubernetes-unions"], separators=(",", ":"), sort_keys=True))
    return " ".join(words + ([] if "type" in schema else ["untyped"]))


def enum_values(go: GoSources, facts: Facts) -> list[str]:
    """Returns the values of a field, or of its elements, whose type is marked as an enum."""
    path, name = locate(re.sub(r"^.*[*\]]", "", facts.source.go_type), facts.package, facts.source.imports)
    package = go.package(path)
    while name not in package.enum_types:
        target, imports = package.named.get(name, ("", {}))
        if not target or "[" in target:
            return []
        path, name = locate(target, path, imports)
        package = go.package(path)
    return sorted({go.constant(path, constant) for constant, (kind, _, _) in package.constants.items() if kind == name})


def generate(definitions: dict[str, Json], go: GoSources) -> tuple[Rows, Rows]:
    """Returns the rows of the schema table and of the table of enums."""
    schema: Rows = {}
    enums: Rows = {}
    errors: list[str] = []
    for name, definition in definitions.items():
        schema[name,] = definition_line(name, definition)
        if "properties" not in definition:
            continue
        path, short = path_of(name)
        fields = struct_fields(go, path.replace("metrics/v1", "metrics/v1beta1") if path.endswith("metrics/v1") else path, short, [])
        errors += [f"only Go has {name} {field}" for field in fields.keys() - definition["properties"].keys()]
        for field in definition["properties"]:
            if field not in fields:
                errors.append(f"Go lacks {name} {field}")
                continue
            line = field_line(go, name, field, definition, fields[field])
            schema[name, field] = re.sub(r"G=(\S*)v1beta1\.", r"G=\1v1.", line) if path.endswith("metrics/v1") else line
            if values := enum_values(go, fields[field]):
                enums[name, field] = f"{name} {field} {json.dumps(values, separators=(',', ':'))}"
    # Alpha and beta versions are never served, and only `xebec import` reads some of them.
    for error in sorted(errors):
        print("warning:" if is_unstable(error) else "error:", error, file=sys.stderr)
    if not all(map(is_unstable, errors)):
        sys.exit("the Go types and the definitions are not of the same release")
    return schema, enums


def is_unstable(name: str) -> bool:
    return bool(re.search(r"\.v\d+(alpha|beta)\d+\.", name))


def read_schema(minor: int) -> Rows:
    """Reads one version of the schema table, with names in place of the indices of definitions."""
    text = read_text(SCHEMA)
    names = sorted(set(re.findall(r"^(?:[<>]=\d+ )*T (\S+)", text, re.MULTILINE)))
    return keyed(lines_of(re.sub(r"@(\d+)", lambda found: "@" + names[int(found[1])], text), minor))


def write_schema(versions: dict[int, Rows]) -> None:
    names = sorted({key[0] for rows in versions.values() for key in rows})
    index = {name: at for at, name in enumerate(names)}
    write_text(SCHEMA, re.sub(r"@(\S+)", lambda found: f"@{index[found[1]]}", merged(versions)))


def print_changes(old: Rows, new: Rows) -> None:
    """Prints the stable types and fields that differ, with the words of their lines that differ."""
    for key in sorted(key for key in old.keys() | new.keys() if not is_unstable(key[0])):
        before, after = (rows.get(key, "").replace("io.k8s.api.", "").split()[2:] for rows in (old, new))
        name = " ".join(key).removeprefix("io.k8s.api.")
        if not before:
            print("added  ", name, *after)
        elif not after:
            print("removed", name)
        elif before != after:
            print("changed", name, *[f"-{word}" for word in before if word not in after], *[f"+{word}" for word in after if word not in before])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("version", choices=[f"1.{minor}" for minor in supported_minors()])
    parser.add_argument("--definitions", nargs="+", metavar="FILE")
    parser.add_argument("--go", nargs="+", metavar="FOLDER",
                        help="folders that hold api, apimachinery, apiextensions-apiserver, kube-aggregator and metrics")
    arguments = parser.parse_args()
    if bool(arguments.definitions) != bool(arguments.go):
        parser.error("--definitions and --go need each other")
    minor = int(arguments.version[2:])
    schemas = {known: read_schema(known) for known in supported_minors()}
    enums = {known: keyed(lines_of(read_text(ENUMS), known)) for known in supported_minors()}
    if arguments.go:
        schemas[minor], enums[minor] = generate(load_definitions(arguments.definitions, minor), GoSources(arguments.go))
        write_schema(schemas)
        write_text(ENUMS, merged(enums))
    for tables in (schemas, enums) if minor - 1 in schemas else ():
        print_changes(tables[minor - 1], tables[minor])


main()
