"""Claims for devices, with simulated drivers."""

from testbed import Json

from ..case import Case
from ..objects import Look, name, owners
from ..scenario import scenario
from .volume_matching import places


def publish(c: Case, node: str, *devices: str, slices: int = 1) -> None:
    driver = f"{c.ns}.example.com"
    c.attempt(c.create, "DeviceClass", c.own("card"), spec={"selectors": [{"cel": {"expression": f"device.driver == '{driver}'"}}]})
    spec = {"driver": driver, "nodeName": node, "pool": {"name": node, "generation": 1, "resourceSliceCount": slices}}
    c.create("ResourceSlice", c.own(devices[0]), spec=spec | {"devices": [{"name": device} for device in devices]})
    c.quiet(1)


def cards(c: Case, **more: Json) -> Json:
    return {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": c.own("card"), **more}}]}}


def use(c: Case, pod: str, claim: str) -> None:
    c.pod(pod, resourceClaims=[{"name": "card", "resourceClaimName": claim}])


def claims(c: Case) -> Look:
    def describe(claim: Json) -> Json:
        allocation = claim["status"].get("allocation", {})
        users = sorted(user["name"] for user in claim["status"].get("reservedFor", []))
        return [
            name(claim),
            owners(claim),
            claim["metadata"].get("finalizers"),
            allocation.get("devices"),
            allocation.get("nodeSelector"),
            users,
        ]

    return lambda: [places(c), list(map(describe, c.all("ResourceClaim")))]


@scenario("dra: ShareResourceClaimSequentially, UsesAllResources", long=True)
def device_is_shared_and_passed_on(c: Case) -> None:
    """Two pods share the only device. A pod with a template gets it when both have gone, and then ends."""
    publish(c, c.add_nodes(2)[1], "a")
    c.create("ResourceClaim", "shared", spec=cards(c))
    c.create("ResourceClaimTemplate", "own", spec={"spec": cards(c)})
    for pod in ("one", "two"):
        use(c, pod, "shared")
        c.see(pod, claims(c), 4)
    c.pod("next", resourceClaims=[{"name": "card", "resourceClaimTemplateName": "own"}])
    c.delete("Pod", "one")
    c.see("waiting", claims(c))
    c.end(c.one("Pod", "two"))
    c.wait(lambda: c.pods("next", "ready"))
    c.see("passed on", claims(c))
    c.end(c.one("Pod", "next"))
    c.see("ended", claims(c))


@scenario("dra: PrioritizedList, AdminAccess", long=True)
def device_alternatives_and_admin_access(c: Case) -> None:
    """A claim falls back to fewer devices. An administrator's claim gets them too, once its namespace allows that."""
    publish(c, c.add_nodes(1)[0], "a", "b")
    alternatives = [{"name": f"n{count}", "deviceClassName": c.own("card"), "count": count} for count in (3, 2, 1)]
    c.create("ResourceClaim", "some", spec={"devices": {"requests": [{"name": "r", "firstAvailable": alternatives}]}})
    use(c, "user", "some")
    c.see("fallen back", claims(c), 4)
    admin = cards(c, adminAccess=True, allocationMode="All")
    c.note("forbidden", c.attempt(c.create, "ResourceClaim", "admin", spec=admin))
    c.patch("Namespace", c.ns, metadata={"labels": {"resource.kubernetes.io/admin-access": "true"}})
    c.create("ResourceClaim", "admin", spec=admin)
    use(c, "monitor", "admin")
    c.see("monitored", claims(c), 4)


@scenario("dra: the tests of constraints, of pools that are being published and of the status of devices", long=True)
def device_pool_grows_and_reports(c: Case) -> None:
    """A claim for all devices waits for the whole pool. Its status may then describe only the devices that it holds."""
    node = c.add_nodes(1)[0]
    publish(c, node, "a", slices=2)
    unmatched = cards(c)
    unmatched["devices"]["constraints"] = [{"matchAttribute": "example.com/bus"}]
    for claim, spec in (("unmatched", unmatched), ("all", cards(c, allocationMode="All"))):
        c.create("ResourceClaim", claim, spec=spec)
        use(c, claim, claim)
    c.see("incomplete", lambda: places(c), 4)
    publish(c, node, "b", slices=2)
    c.wait(lambda: c.pods("all", "ready"))
    c.see("complete", lambda: [places(c), len(c.status("ResourceClaim", "all")["allocation"]["devices"]["results"])])
    for device in ("a", "c"):
        devices = [{"driver": f"{c.ns}.example.com", "pool": node, "device": device, "networkData": {"interfaceName": "net1"}}]
        c.note(f"status of {device}", c.attempt(c.patch, "ResourceClaim", "all", "status", status={"devices": devices}))
    c.delete("Pod", "all")
    c.see("released", lambda: c.status("ResourceClaim", "all"))
