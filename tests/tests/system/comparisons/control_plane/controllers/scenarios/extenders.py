"""Scheduler extenders that filter and bind, as those for shared GPUs do."""

import time

from testbed import Json

from ..case import Case
from ..mocks import EXTENDER_URL, serve
from ..objects import condition, name, path, state
from ..scenario import scenario

GPU_EXTENDER = {
    "extenders": [
        {
            "urlPrefix": EXTENDER_URL,
            "enableHTTPS": True,
            "tlsConfig": {"insecure": True},
            "filterVerb": "filter",
            "bindVerb": "bind",
            "weight": 1,
            "nodeCacheCapable": True,
            "httpTimeout": "30s",
            "managedResources": [{"name": "example.com/gpu", "ignoredByScheduler": True}],
        }
    ]
}


def bind(c: Case, body: Json) -> Json:
    binding = {"metadata": {"name": body["PodName"], "uid": body["PodUID"]}, "target": {"kind": "Node", "name": body["Node"]}}
    c.api("POST", path("Pod", c.ns, body["PodName"]) + "/binding", binding)
    return {"Error": ""}


@scenario("AliyunContainerService/gpushare-scheduler-extender#199", alone=True, config=GPU_EXTENDER)
def extender_fails_to_bind_at_first(c: Case) -> None:
    """An extender that binds responds with an error for a while. Other pods pass it by."""
    serve(c.world)
    nodes = c.add_nodes(2)
    broken = [True]
    c.mocks.extender = lambda verb, body: (
        {"Nodes": None, "NodeNames": [nodes[1]], "FailedNodes": {}, "Error": ""}
        if verb == "filter"
        else {"Error": "no memory on the card"}
        if broken
        else bind(c, body)
    )
    c.pod("model", resources={"limits": {"example.com/gpu": "1"}})
    c.pod("plain")
    time.sleep(5)
    c.note(
        "refused",
        {
            "model": [condition(c.one("Pod", "model"), "PodScheduled")["reason"], "no memory" in c.placed("model")],
            "plain": state(c.one("Pod", "plain")),
        },
    )
    broken.clear()
    c.wait(lambda: c.placed("model") == nodes[1], 40)
    c.see("bound", lambda: c.placed("model"))


@scenario("Project-HAMi/HAMi#1014", alone=True, config=GPU_EXTENDER)
def extender_finds_no_card(c: Case) -> None:
    """An extender refuses all nodes with reasons, annotates the pod when a card is free, and binds it."""
    serve(c.world)
    nodes = c.add_nodes(2)
    full = [True]

    def respond(verb: str, body: Json) -> Json:
        if verb == "bind":
            return bind(c, body)
        if full:
            return {
                "Nodes": None,
                "NodeNames": None,
                "FailedNodes": {n: "no free card" for n in body["NodeNames"]},
                "FailedAndUnresolvableNodes": None,
                "Error": "",
            }
        c.patch("Pod", name(body["Pod"]), metadata={"annotations": {"card": "0"}})
        return {"NodeNames": [nodes[0]]}

    c.mocks.extender = respond
    c.pod("model", resources={"limits": {"example.com/gpu": "1"}})
    c.see("refused", lambda: c.placed("model"))
    full.clear()
    c.patch("Node", nodes[0], metadata={"annotations": {"cards": "free"}})
    c.wait(lambda: c.placed("model") == nodes[0], 20)
    c.see("placed", lambda: c.placed("model"))
