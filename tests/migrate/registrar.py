"""registrar.py SOCKET...: registers the tests' CSI driver with kubelets, as upstream's node-driver-registrar does.

The driver registers itself with Xebec's agent. A kubelet sends a path as the authority, which the driver's HTTP/2 library rejects.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import grpc

FIELDS = [b"CSIPlugin", b"disks.example", b"/var/lib/kubelet/plugins/disks/csi.sock", b"1.0.0"]
PLUGIN_INFO = b"".join(bytes([number << 3 | 2, len(field)]) + field for number, field in enumerate(FIELDS, 1))
methods = {
    "GetInfo": grpc.unary_unary_rpc_method_handler(lambda *_: PLUGIN_INFO),
    "NotifyRegistrationStatus": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
}
server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("pluginregistration.Registration", methods)])
for socket in sys.argv[1:]:
    server.add_insecure_port(f"unix:{socket}")
server.start()
server.wait_for_termination()
