"""Access reviews over generated roles and bindings, whose words include wildcards and free text. They are asked again after changes."""

import itertools
import json
import random

from comparison import Outcomes
from testbed import Json, wait

from ..client import Client
from .kinds import RBAC

ROLES, QUESTIONS = 40, 10
REVIEWS = "/apis/authorization.k8s.io/v1"
NAMESPACES = ["access-a", "access-b"]
TEXTS = ["a b", "ü", "a/b", "a,b", "*a", "a*", " ", "GET", "%2F", '"', "a\nb"]
VERBS = ["get", "list", "create", "bind", "escalate", "*"]
GROUPS = ["", "apps", "Apps", "*"]
RESOURCES = ["pods", "pods/log", "pods/*", "*/log", "*/*", "*", "pods/", "/log", "pods/log/more"]
NAMES = ["a", "b", "*", ""]
URLS = ["/x", "/x/", "/x/*", "/x*", "/x/y", "*", "/*/y", "x"]


def rbac_path(kind: str, namespace: str = "") -> str:
    return f"/apis/{RBAC}/v1" + (f"/namespaces/{namespace}" if namespace and not kind.startswith("Cluster") else "") + f"/{kind.lower()}s"


class Grant:
    """One role, its binding, and the users for whom questions are asked. No other grant names those."""

    def __init__(self, api: Client, number: int) -> None:
        self.api, self.name, self.random = api, f"grant-{number}", random.Random(number)
        self.role, self.binding = self.random.choice(
            [("Role", "RoleBinding"), ("ClusterRole", "RoleBinding"), ("ClusterRole", "ClusterRoleBinding")]
        )
        text = self.name + self.random.choice(["", *TEXTS[:6]])
        account = {"kind": "ServiceAccount", "name": self.name}
        subjects = [{"kind": "User", "name": text}, {"kind": "Group", "name": text}, account | {"namespace": NAMESPACES[1]}]
        self.subject = self.random.choice(subjects + [account] * (self.binding == "RoleBinding"))
        self.member: Json = {"user": text} if self.subject["kind"] == "User" else {"user": "somebody", "groups": [text]}
        if self.subject["kind"] == "ServiceAccount":
            self.member = {"user": f"system:serviceaccount:{self.subject.get('namespace', NAMESPACES[0])}:{self.name}"}
        self.strangers: list[Json] = [{"user": text.upper()}, {"user": self.name + "x", "groups": ["*"]}, {"groups": [self.member["user"]]}]
        self.rules = self.generate_rules()

    def words(self, usual: list[str]) -> list[str]:
        return [self.random.choice(usual * 4 + TEXTS) for _ in range(self.random.randrange(1, 4))]

    def generate_rules(self) -> list[Json]:
        def rule() -> Json:
            if self.role == "ClusterRole" and self.random.random() < 0.25:
                return {"verbs": self.words(VERBS), "nonResourceURLs": self.words(URLS)}
            names = {"resourceNames": self.words(NAMES)} if self.random.random() < 0.3 else {}
            return {"verbs": self.words(VERBS), "apiGroups": self.words(GROUPS), "resources": self.words(RESOURCES), **names}

        return [rule() for _ in range(self.random.randrange(1, 4))]

    def create(self) -> None:
        metadata, reference = {"name": self.name}, {"apiGroup": RBAC, "kind": self.role, "name": self.name}
        self.api("POST", rbac_path(self.role, NAMESPACES[0]), {"metadata": metadata, "rules": self.rules})
        self.api("POST", rbac_path(self.binding, NAMESPACES[0]), {"metadata": metadata, "roleRef": reference, "subjects": [self.subject]})

    def change(self) -> None:
        role, binding = (f"{rbac_path(kind, NAMESPACES[0])}/{self.name}" for kind in (self.role, self.binding))
        what = self.random.choice(["rules", "rules", "subjects", "role", "binding"])
        if what == "rules":
            rules = self.generate_rules()
            self.api("PATCH", role, {"rules": rules}, "application/merge-patch+json")
            # Questions are also about the former rules.
            self.rules += rules
        elif what == "subjects":
            self.api("PATCH", binding, {"subjects": [{"kind": "User", "name": self.name + "x"}]}, "application/merge-patch+json")
        else:
            self.api("DELETE", role if what == "role" else binding)

    def question(self) -> Json:
        """It mostly has the words of one rule, so that a single word decides."""
        r, rule = self.random, self.random.choice(self.rules)

        def word(key: str, usual: list[str]) -> str:
            return str(r.choice(rule.get(key, usual) if r.random() < 0.8 else usual + TEXTS[:3]))

        who = self.member if r.random() < 0.85 else r.choice(self.strangers)
        if "nonResourceURLs" in rule:
            return who | {"nonResourceAttributes": {"verb": word("verbs", VERBS), "path": word("nonResourceURLs", URLS)}}
        resource = word("resources", RESOURCES)
        resource, _, subresource = resource.partition("/") if r.random() < 0.7 else (resource, "", "")
        attributes = {"verb": word("verbs", VERBS), "group": word("apiGroups", GROUPS), "resource": resource, "subresource": subresource}
        attributes |= {"name": word("resourceNames", NAMES), "namespace": r.choice([NAMESPACES[0]] * 6 + [NAMESPACES[1], ""])}
        return who | {"resourceAttributes": attributes}

    def ask(self, stage: str) -> Outcomes:
        outcomes = {}
        for number in range(QUESTIONS):
            spec = self.question()
            code, review, _ = self.api.send("POST", f"{REVIEWS}/subjectaccessreviews", {"spec": spec})
            attributes = spec.get("resourceAttributes") or spec["nonResourceAttributes"]
            status = review["status"] if code == 201 else {"message": review["message"]}
            case = f"{self.name}/{stage} {number} {json.dumps(list(attributes.values()), separators=(',', ':'))}"
            outcomes[case] = " ".join(str(status[key]) for key in sorted(status))
        headers = {"Impersonate-User": self.member["user"]}
        if "groups" in self.member:
            headers["Impersonate-Group"] = self.member["groups"][0]
        if all(value.isascii() for value in headers.values()):
            _, review, _ = self.api.send("POST", f"{REVIEWS}/selfsubjectrulesreviews", {"spec": {"namespace": NAMESPACES[0]}}, headers)
            rules = review["status"]["resourceRules"] + review["status"]["nonResourceRules"]
            # The rules that everybody has differ between versions.
            own = [at for at, rule in enumerate(self.rules) if rule in rules]
            outcomes[f"{self.name}/{stage} rules"] = f"{own} {review['status'].get('evaluationError', '')}".strip()
        return outcomes


def await_authorizer(api: Client, stage: str) -> None:
    """Once it knows a later object of each kind, it knows all earlier changes."""
    kinds = {"Role": "RoleBinding", "ClusterRole": "ClusterRoleBinding"}
    for role, binding in kinds.items():
        metadata, rule = {"name": stage}, {"verbs": ["get"], "apiGroups": [""], "resources": [role]}
        api("POST", rbac_path(role, NAMESPACES[0]), {"metadata": metadata, "rules": [rule]})
        reference, subject = {"apiGroup": RBAC, "kind": role, "name": stage}, {"kind": "User", "name": stage}
        api("POST", rbac_path(binding, NAMESPACES[0]), {"metadata": metadata, "roleRef": reference, "subjects": [subject]})
    specs = [{"user": stage, "resourceAttributes": {"verb": "get", "resource": role, "namespace": NAMESPACES[0]}} for role in kinds]
    path = f"{REVIEWS}/subjectaccessreviews"
    wait("the authorizer is up to date", lambda: all(api("POST", path, {"spec": spec})["status"]["allowed"] for spec in specs))


def review_access(api: Client) -> Outcomes:
    for namespace in NAMESPACES:
        api("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
    grants, outcomes = [Grant(api, number) for number in range(ROLES)], Outcomes()
    for stage, act in (("created", Grant.create), ("changed", Grant.change)):
        for grant in grants:
            act(grant)
        await_authorizer(api, stage)
        outcomes |= dict(itertools.chain.from_iterable(grant.ask(stage).items() for grant in grants))
    return outcomes
