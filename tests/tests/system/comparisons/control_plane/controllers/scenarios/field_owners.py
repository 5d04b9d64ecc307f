"""The owners of fields that the API derives from other fields."""

from testbed import Json

from ..case import Case
from ..objects import path
from ..scenario import scenario


def owned(o: Json, manager: str, part: str) -> Json:
    return [entry["fieldsV1"].get(f"f:{part}") for entry in o["metadata"]["managedFields"] if entry["manager"] == manager]


@scenario()
def derived_fields_belong_to_the_writer(c: Case) -> None:
    """A Job takes labels from its template, and `podIPs` come from `podIP`."""
    merge = "application/merge-patch+json"
    for title, labels in (("inherits", None), ("repeats", {"app": "work"})):
        body = {"metadata": {"name": title, "labels": labels}, "spec": c.job_spec("work", suspend=True)}
        job = c.api("POST", path("Job", c.ns) + "?fieldManager=creator", body)
        c.note(title, [job["metadata"]["labels"], str(owned(job, "creator", "metadata"))])
    job = c.api("PATCH", path("Job", c.ns, "repeats") + "?fieldManager=editor", {"metadata": {"labels": None}}, merge)
    c.note("removed", str(owned(job, "editor", "metadata")))
    c.pod("web", schedulerName="none")
    pod = c.api("PATCH", path("Pod", c.ns, "web") + "/status?fieldManager=agent", {"status": {"podIP": "192.0.2.8"}}, merge)
    c.note("address", str(owned(pod, "agent", "status")))
