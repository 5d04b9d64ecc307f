#!/usr/bin/env python3
"""Generates control-plane/machinery/data/internal-types.txt.gz: how a Kubernetes API server shows objects in its messages.

An API server works on Go types of its own, next to those that it publishes, and its messages print them. The table says
which fields these types have, in which order, under which names, and where their values are in the published objects.

Input: a version, and --tree DIR, its source tree. Only facts are taken: names, types, tags. The format is described and
parsed in control-plane/machinery/src/internal.rs.
"""

import argparse
import glob
import os
import re

from kubernetes_sources import DATA, lines_of, merged, read_text, supported_minors, write_text

# Packages of internal types: folder, and the published package whose fields they hold. An object is stored as that.
APIS = "pkg/apis/"
STAGING = "staging/src/k8s.io/"
PACKAGES = {
    APIS + "admissionregistration": STAGING + "api/admissionregistration/v1",
    APIS + "apps": STAGING + "api/apps/v1",
    APIS + "autoscaling": STAGING + "api/autoscaling/v2",
    APIS + "batch": STAGING + "api/batch/v1",
    APIS + "certificates": STAGING + "api/certificates/v1",
    APIS + "coordination": STAGING + "api/coordination/v1",
    APIS + "core": STAGING + "api/core/v1",
    APIS + "discovery": STAGING + "api/discovery/v1",
    APIS + "flowcontrol": STAGING + "api/flowcontrol/v1",
    APIS + "networking": STAGING + "api/networking/v1",
    APIS + "node": STAGING + "api/node/v1",
    APIS + "policy": STAGING + "api/policy/v1",
    APIS + "rbac": STAGING + "api/rbac/v1",
    APIS + "resource": STAGING + "api/resource/v1",
    APIS + "scheduling": STAGING + "api/scheduling/v1",
    APIS + "storage": STAGING + "api/storage/v1",
    STAGING + "apiextensions-apiserver/pkg/apis/apiextensions":
        STAGING + "apiextensions-apiserver/pkg/apis/apiextensions/v1",
    STAGING + "kube-aggregator/pkg/apis/apiregistration": STAGING + "kube-aggregator/pkg/apis/apiregistration/v1",
    # Published as they are; messages show them by their JSON names.
    STAGING + "apimachinery/pkg/apis/meta/v1": None,
}
SCALARS = {
    "string": "s", "bool": "t", "interface{}": "a", "any": "a", "[]byte": "b",
    **{kind + size: "n" for kind in ("int", "uint", "float") for size in ("", "8", "16", "32", "64")},
    "resource.Quantity": "q", "intstr.IntOrString": "x", "metav1.Time": "T", "metav1.MicroTime": "M", "metav1.Duration": "s",
    "types.UID": "s", "types.NodeName": "s", "runtime.Object": "a", "runtime.RawExtension": "a", "runtime.Unknown": "a",
    "metav1.FieldsV1": "a", "apiextensions.JSON": "a",
}
# Where a field's value is, if not under the name of the published Go field: `^` begins a field of the object that holds
# this one, `.` is the value itself, `-` means that published objects have none.
PLACES = {
    "core.PodSecurityContext": {
        "HostNetwork": "^hostNetwork", "HostPID": "^hostPID", "HostIPC": "^hostIPC",
        "ShareProcessNamespace": "^shareProcessNamespace", "HostUsers": "^hostUsers"},
    "apps.DaemonSetSpec": {"TemplateGeneration": "-"},
    "apps.DeploymentSpec": {"RollbackTo": "-"},
    "admissionregistration.NamedRuleWithOperations": {"RuleWithOperations": "."},
    "apiextensions.JSONSchemaPropsOrArray": {"Schema": ".", "JSONSchemas": "."},
    "apiextensions.JSONSchemaPropsOrBool": {"Allows": ".", "Schema": "."},
    "apiextensions.JSONSchemaPropsOrStringArray": {"Schema": ".", "Property": "."},
    "apiextensions.CustomResourceDefinitionSpec": dict.fromkeys(
        ("Version", "Validation", "Subresources", "AdditionalPrinterColumns", "SelectableFields"), "-"),
    "apiextensions.CustomResourceConversion": {"WebhookClientConfig": "webhook.clientConfig",
                                               "ConversionReviewVersions": "webhook.conversionReviewVersions"},
}
# Structs that are never unset though they are pointers: conversion makes them.
ALWAYS = {("core.PodSpec", "SecurityContext")}


class Package:
    """The types of a Go package, as text."""

    def __init__(self, tree, folder):
        self.name, self.structs, self.named = os.path.basename(folder), {}, {}
        if folder.endswith("meta/v1"):
            self.name = "metav1"
        for path in sorted(glob.glob(os.path.join(tree, folder, "*.go"))):
            if not re.search(r"(_test|generated|zz_).*\.go$", path):
                with open(path, encoding="utf-8") as file:
                    self.parse(re.sub(r"//.*|/\*.*?\*/", "", file.read()))

    def parse(self, text):
        imports = dict(re.findall(r'^\s*(?:import )?(\w+) "([^"]+)"', text, re.M))
        for path in re.findall(r'^\s*(?:import )?"([^"]+)"', text, re.M):
            imports.setdefault(path.split("/")[-1], path)
        for name, body in re.findall(r"^type (\w+) struct ?\{(?:\}|\n(.*?)^\})", text, re.S | re.M):
            fields = []
            for line in body.splitlines():
                found = re.match(r"\s*(?:(\w+)\s+)?([\w.*\[\]{}]+)\s*(?:`(.*)`)?\s*$", line)
                if found:
                    json = re.search(r'json:"([^"]*)"', found.group(3) or "")
                    fields.append((found.group(1), self.spelled(found.group(2), imports), json and json.group(1)))
            self.structs[name] = fields
        for name, target in re.findall(r"^type (\w+) =? ?([\w\[\].*{}]+)$", text, re.M):
            self.named[name] = self.spelled(target, imports)

    def spelled(self, kind, imports):
        """A type with the package that each of its names is from: `*Toleration` -> `*core.Toleration`."""
        def full(found):
            alias, name = found.group(1), found.group(2)
            if alias:
                path = imports.get(alias[:-1], alias[:-1])
                return ("metav1" if path.endswith("meta/v1") else path.split("/")[-1]) + "." + name
            return name if name[0].islower() else self.name + "." + name
        return re.sub(r"(\w+\.)?(\w+)(?!\.)", full, kind)


class Types:
    def __init__(self, tree):
        self.packages, self.published = {}, {}
        for folder, published in PACKAGES.items():
            package = Package(tree, folder)
            self.packages[package.name] = package
            # Since 1.38, the published types of CRDs have a module of their own.
            if published and os.path.isdir(os.path.join(tree, STAGING, "apiextensions-api")):
                published = published.replace("apiextensions-apiserver", "apiextensions-api")
            self.published[package.name] = Package(tree, published) if published else None

    def code(self, kind):
        """A type as the table spells it."""
        if kind in SCALARS:
            return SCALARS[kind]
        if kind.startswith("*"):
            return "*" + self.code(kind[1:])
        if kind.startswith("[]"):
            return "[]" + self.code(kind[2:])
        if kind.startswith("map["):
            return "{}" + self.code(kind[kind.index("]") + 1:])
        package, _, name = kind.partition(".")
        known = self.packages.get(package)
        if known and name in known.structs:
            return kind
        if known and name in known.named:
            return self.code(known.named[name])
        return "?" + kind

    def fields(self, package, name):
        """The fields that Go's encoder writes for a struct: name shown, place of the value, type, what may be left out."""
        published = self.published[package]
        places = {field: json.split(",")[0] for field, _, json in self.flat(published, name) if json} if published else {}
        own = PLACES.get(package + "." + name, {})
        for field, kind, json in self.packages[package].structs[name]:
            tag, *options = (json or "").split(",")
            if tag == "-":
                continue
            if not field and not tag:       # embedded: its fields stand among these
                inner, inner_name = kind.lstrip("*").split(".")
                yield from self.fields(inner, inner_name)
                continue
            shown = tag or field or kind.split(".")[-1]
            place = own.get(shown) or (tag if not published else places.get(shown))
            if not place:
                lower = {value.lower(): value for value in places.values()}
                place = lower.get(shown.lower())
            if not place:
                print("no published field for %s.%s.%s %s" % (package, name, shown, kind))
                continue
            code = self.code(kind)
            if (package + "." + name, shown) in ALWAYS:
                code = code.lstrip("*")
            if place == "-":        # nothing below it is ever shown
                code = re.sub(r"\w+\.\w+$", "a", code)
            if "?" in code:
                print("unknown type of %s.%s.%s: %s" % (package, name, shown, kind))
                continue
            yield shown, place, code, "".join(option[4] for option in options if option in ("omitempty", "omitzero"))

    @staticmethod
    def flat(package, name):
        for field, kind, json in package.structs.get(name, []):
            if field or (json and json.split(",")[0]):
                yield field or kind.split(".")[-1], kind, json
            elif kind.lstrip("*").startswith(package.name + "."):
                yield from Types.flat(package, kind.split(".")[-1])

    def lines(self):
        """A line for each struct that published objects hold."""
        for package in sorted(self.packages):
            for name in sorted(self.packages[package].structs):
                published = self.published[package]
                if package + "." + name in SCALARS or published and name not in published.structs and package + "." + name not in PLACES:
                    continue
                words = []
                for shown, place, code, options in self.fields(package, name):
                    words.append(":".join([shown, "" if place == shown else place, code] + ([options] if options else [])))
                yield " ".join([package + "." + name] + words)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("version", choices=[f"1.{minor}" for minor in supported_minors()])
    parser.add_argument("--tree", required=True)
    arguments = parser.parse_args()
    table = DATA + "internal-types.txt.gz"
    lines = {minor: lines_of(read_text(table), minor) for minor in supported_minors()}
    lines[int(arguments.version[2:])] = list(Types(arguments.tree).lines())
    write_text(table, merged({minor: {(line.split()[0],): line for line in own} for minor, own in lines.items()}))


main()
