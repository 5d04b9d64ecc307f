"""An administrator's client that threads share, and that outlasts a change of leader."""

import http.client
import json
import threading
from collections.abc import Mapping
from pathlib import Path

from testbed import TIMEOUT_SECONDS, Api, Json, within

RETRY_SECONDS = 120


class FailedError(Exception):
    """A scenario cannot go on. `code` is the status of the response, if a request failed."""

    def __init__(self, message: str, code: int = 0) -> None:
        super().__init__(message)
        self.code = code


class Client:
    def __init__(self, kubeconfig: Path) -> None:
        # It may be replaced by that of another master.
        self.kubeconfig = kubeconfig
        self.local = threading.local()

    def send(self, method: str, path: str, body: Json = None, headers: Mapping[str, str] | None = None) -> tuple[int, Json, list[str]]:
        """One attempt, on this thread's connection. Returns the status, the body and the warnings."""
        kubeconfig = self.kubeconfig
        connections: dict[Path, Api] = vars(self.local).setdefault("connections", {})
        api = connections.pop(kubeconfig, None) or Api(kubeconfig, timeout=TIMEOUT_SECONDS, keep_alive=True)
        response = api.request(method, path, body, headers)
        text = response.read().decode()
        connections[kubeconfig] = api
        return response.status, json.loads(text) if text.startswith("{") else text, response.headers.get_all("Warning", [])

    def __call__(self, method: str, path: str, body: Json = None, media_type: str = "application/json") -> Json:
        """Returns the body of a success. It repeats the request while the server or its store is unavailable."""
        attempts: list[tuple[int, Json]] = []
        unavailable = (0, 503, 504) if path.endswith("/eviction") else (0, 429, 500, 503, 504)

        def is_answered() -> bool:
            try:
                attempts.append(self.send(method, path, body, {"Content-Type": media_type})[:2])
            except (OSError, http.client.HTTPException) as error:
                attempts.append((0, repr(error)))
            return attempts[-1][0] not in unavailable

        within(RETRY_SECONDS, is_answered)
        code, response = attempts[-1]
        if 200 <= code < 300:
            return response
        # An attempt that seemed to fail has taken effect.
        if len(attempts) > 1 and (method, code) == ("POST", 409):
            return self("GET", f"{path}/{body['metadata']['name']}")
        if len(attempts) > 1 and (method, code) == ("DELETE", 404):
            return None
        raise FailedError(f"{method} {path}: {code} {str(response)[:500]}", code)

    def watch(self, path: str) -> http.client.HTTPResponse:
        """The events of a watch, one on each line. `path` has the query."""
        return Api(self.kubeconfig).stream("GET", f"{path}&watch=1")
