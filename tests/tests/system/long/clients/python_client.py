"""The official Python client against the pod of pod.yaml. Version 35 writes booleans as `True`, and all reject responses that lack a required field."""

import hashlib
import json
import os
import re
import unittest
from typing import Any

import kubernetes
from testbed import within

kubernetes.config.load_kube_config()
client = kubernetes.client
core = client.CoreV1Api()

POD = ("echo", "default")
TIMEOUT = 60
RESIZE_CHANNEL = 4


def execute(script: str, **options: bool) -> Any:
    options = {"stdin": False, "stdout": True, "stderr": True, "tty": False, "_preload_content": False, **options}
    return kubernetes.stream.stream(core.connect_get_namespaced_pod_exec, *POD, command=["sh", "-c", script], **options)


def wait_for(stream: Any, text: str) -> None:
    seen: list[str] = []

    def has_arrived() -> bool:
        seen.append(stream.read_stdout(timeout=1))
        return text in "".join(seen)

    assert within(TIMEOUT, has_arrived, pause=0), seen


class Streams(unittest.TestCase):
    def test_exec(self) -> None:
        stream = execute("echo 'a b+ä&'; echo wrong >&2; exit 7")
        stream.run_forever(TIMEOUT)
        self.assertEqual((stream.read_stdout(), stream.read_stderr(), stream.returncode), ("a b+ä&\n", "wrong\n", 7))
        self.assertEqual(execute("echo whole", _preload_content=True), "whole\n")

    def test_frames_that_arrive_together_are_all_noticed(self) -> None:
        stream = execute("while read -r word; do for i in $(seq 30); do echo $i >&2; echo $i; done; echo $word; done", stdin=True)
        for number in range(100):
            stream.write_stdin(f"end-{number}\n")
            wait_for(stream, f"end-{number}")
        stream.close()

    def test_exec_in_a_terminal(self) -> None:
        stream = execute("while sleep 0.2; do stty size; done", stdin=True, tty=True)
        stream.write_channel(RESIZE_CHANNEL, json.dumps({"Height": 31, "Width": 99}))
        wait_for(stream, "31 99")
        stream.close()

    def test_attach(self) -> None:
        options = {"stdin": True, "stdout": True, "stderr": True, "tty": False, "_preload_content": False}
        stream = kubernetes.stream.stream(core.connect_get_namespaced_pod_attach, *POD, **options)
        stream.write_stdin("python\n")
        wait_for(stream, "got python")
        stream.close()

    def test_copy(self) -> None:
        data = os.urandom(3 << 20)
        upload = execute(f"head -c {len(data)} >/tmp/data; sha256sum /tmp/data", stdin=True)
        upload.write_stdin(data)
        wait_for(upload, hashlib.sha256(data).hexdigest())
        download = execute("cat /tmp/data", binary=True)
        download.run_forever(TIMEOUT)
        self.assertTrue(download.read_stdout() == data)

    def test_logs(self) -> None:
        self.assertRegex(core.read_namespaced_pod_log(*POD, timestamps=True, previous=False, follow=False), r"\dZ first")
        lines = kubernetes.watch.Watch().stream(core.read_namespaced_pod_log, *POD, _request_timeout=TIMEOUT)
        self.assertEqual(next(lines), "first")
        execute("echo later >/proc/1/fd/1", _preload_content=True)
        self.assertIn("later", lines)

    def test_port_forward(self) -> None:
        forward = kubernetes.stream.portforward(core.connect_get_namespaced_pod_portforward, *POD, ports="8080")
        connection = forward.socket(8080)
        connection.settimeout(TIMEOUT)
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        self.assertIn(b"Hello from xebec-example", b"".join(iter(lambda: connection.recv(4096), b"")))
        self.assertIsNone(forward.error(8080))

    def test_watch(self) -> None:
        start = core.list_namespaced_config_map("default", watch=False).metadata.resource_version
        core.create_namespaced_config_map("default", {"metadata": {"name": "watched"}})
        core.patch_namespaced_config_map("watched", "default", {"data": {"a": "b"}})
        core.delete_namespaced_config_map("watched", "default", orphan_dependents=False)
        options = {"resource_version": start, "timeout_seconds": 5, "allow_watch_bookmarks": False}
        events = kubernetes.watch.Watch().stream(core.list_namespaced_config_map, "default", **options)
        self.assertEqual([event["type"] for event in events], ["ADDED", "MODIFIED", "DELETED"])


class Requests(unittest.TestCase):
    def test_proxy(self) -> None:
        self.assertIn("Hello", core.connect_get_namespaced_pod_proxy_with_path("echo:8080", "default", "index.html"))

    def test_forced_server_side_apply(self) -> None:
        maps = kubernetes.dynamic.DynamicClient(client.ApiClient()).resources.get(api_version="v1", kind="ConfigMap")
        for manager in ["one", "two"]:
            body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "applied"}, "data": {"by": manager}}
            applied = maps.server_side_apply(body=body, namespace="default", field_manager=manager, force_conflicts=True)
            self.assertEqual(applied.data.by, manager)

    def test_every_list_and_discovery_document_decodes(self) -> None:
        self.assertEqual(client.VersionApi().get_code().major, "1")
        self.assertEqual(client.CoreApi().get_api_versions().versions, ["v1"])
        self.assertTrue(client.ApisApi().get_api_versions().groups)
        decoded = 0
        # The client requires `eventTime` in events.k8s.io, which is null for a kubelet's Events in Kubernetes too.
        names = {*dir(client), *getattr(client, "__all__", [])} - {"EventsV1Api"}
        for api in [getattr(client, name)() for name in sorted(names) if re.search(r"V\dApi$", name)]:
            for name in filter(re.compile(r"(list_(?!namespaced)|get_api_resources)(?!.*_with)").match, dir(api)):
                with self.subTest(api=type(api).__name__, call=name):
                    try:
                        getattr(api, name)()
                        decoded += 1
                    except client.ApiException as error:
                        # The client also knows the kinds of the next version of Kubernetes.
                        self.assertEqual(error.status, 404)
                        print("not served:", type(api).__name__, name)
        self.assertGreater(decoded, 70)


unittest.main(warnings="ignore")
