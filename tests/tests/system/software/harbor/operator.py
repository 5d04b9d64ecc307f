"""An operator for harbors: counts free berths, keeps a register beside each harbor, and refuses harbors that are too big."""

import os

import kopf
import pykube

MOST = int(os.environ["MOST"])


@kopf.on.startup()
def start(settings, **_):
    settings.admission.server = kopf.WebhookServer(addr="0.0.0.0", port=8443, certfile="/tls/tls.crt", pkeyfile="/tls/tls.key")


@kopf.on.validate("sea.example", "harbors", id="berths")
def berths(spec, **_):
    if spec["berths"] > MOST:
        raise kopf.AdmissionError(f"a harbor has at most {MOST} berths", code=422)


def register(name, ships):
    """The ConfigMap beside a harbor."""
    body = {
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": f"{name}-register"},
        "data": {"ships": " ".join(ships)},
    }
    kopf.adopt(body)
    return pykube.ConfigMap(pykube.HTTPClient(pykube.KubeConfig.from_env()), body)


@kopf.on.create("sea.example", "harbors")
@kopf.on.update("sea.example", "harbors", field="spec")
@kopf.on.resume("sea.example", "harbors")
def keep(name, spec, patch, **_):
    ships = spec.get("ships", [])
    kept = register(name, ships)
    if kept.exists():
        kept.patch({"data": {"ships": " ".join(ships)}})
    else:
        kept.create()
    patch.status["free"] = spec["berths"] - len(ships)


@kopf.on.delete("sea.example", "harbors")
def close(name, spec, **_):
    """Ships must leave before their harbor goes."""
    if spec.get("ships"):
        raise kopf.TemporaryError("ships are in the harbor", delay=1)
    register(name, []).delete()
