"""What the garbage collector does with dependents of several, missing or misplaced owners."""

from testbed import Json

from ..case import Case
from ..objects import Look, deleting, name, owner, owners
from ..scenario import scenario
from .replicas import HELD


def secret(c: Case, title: str, *references: Json, **metadata: Json) -> Json:
    return c.create("Secret", title, metadata={"ownerReferences": references, **metadata})


def secrets(c: Case) -> Look:
    return lambda: {name(one): [deleting(one), owners(one), one["metadata"].get("finalizers")] for one in c.all("Secret")}


@scenario("garbagecollector: TestCrossNamespaceReferencesWithWatchCache, TestCreateWithNonExistentOwner", long=True)
def owners_that_are_misnamed(c: Case) -> None:
    """References have the right uid with the wrong namespace, name or kind. The true dependent stays."""
    c.namespace(c.own("other"))
    parent = secret(c, "parent")
    secret(c, "true", owner(parent))
    secret(c, "abroad", owner(c.create("Secret", "far", c.own("other"))))
    secret(c, "wrong-name", owner(parent, name="nobody"))
    secret(c, "wrong-kind", owner(parent, kind="ConfigMap"))
    secret(c, "wrong-uid", owner(parent, uid="1"))
    secret(c, "unknown-kind", owner(parent, kind="Unknown", uid="2"))
    c.see("collected", secrets(c))


@scenario("garbagecollector: the tests of references that block or do not block", long=True)
def only_blocking_dependents_hold_their_owner(c: Case) -> None:
    """Neither a dependent with a second owner nor one without `blockOwnerDeletion` holds it."""
    parent = secret(c, "parent")
    blocking = owner(parent, blockOwnerDeletion=True)
    secret(c, "shared", blocking, owner(secret(c, "second")))
    secret(c, "loose", owner(parent), **HELD)
    secret(c, "blocking", blocking, **HELD)
    c.quiet(1)
    c.delete("Secret", "parent", propagationPolicy="Foreground")
    c.see("blocked", secrets(c))
    c.patch("Secret", "blocking", metadata={"ownerReferences": [owner(parent, blockOwnerDeletion=False)]})
    c.see("released", secrets(c))


@scenario("garbagecollector: TestDoubleDeletionWithFinalizer, TestOrphaning, TestStressingCascadingDeletion", long=True)
def owners_are_deleted_twice(c: Case) -> None:
    """Owners with a finalizer are deleted with each pair of policies."""
    policies = ("Foreground", "Background", "Orphan")
    pairs = {f"{first}-{second}".lower(): (first, second) for first in policies for second in policies}
    for title in pairs:
        secret(c, f"of-{title}", owner(secret(c, title, **HELD), blockOwnerDeletion=True))
    c.quiet(1)
    for step in (0, 1):
        for title, pair in pairs.items():
            c.delete("Secret", title, propagationPolicy=pair[step])
        c.see(f"deletion {step}", secrets(c))


@scenario("garbagecollector: TestMixedRelationships, TestCRDDeletionCascading", long=True)
def definition_of_an_owner_is_deleted(c: Case) -> None:
    """A chain of owners passes through a custom kind. Then its definition goes."""
    c.crd("Link")
    secret(c, "last", owner(c.create("Link", "middle", metadata={"ownerReferences": [owner(secret(c, "first"))]})))
    secret(c, "other", owner(c.create("Link", "root")))
    c.delete("Secret", "first")
    c.wait(lambda: c.attempt(c.get, "Secret", "last") == 404, 70)
    c.see("chain", secrets(c))
    c.delete("CustomResourceDefinition", f"links.{c.ns}.example.com")
    c.see("definition", secrets(c))
