"""A cluster of upstream's programs with kubeadm's certificates and add-ons, in the current directory. Only for a sandbox."""
import base64
import json
import os
import subprocess

from testbed import ADDRESS, Testbed, show_kubelet_its_sysctls, within

NODE = "old"
ETCD = "http://127.0.0.1:12379"
testbed = Testbed()


def sh(command):
    done = subprocess.run(command, shell=True, text=True, capture_output=True)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


def retry_sh(command):
    """Repeats the command until it succeeds, and returns what it printed. The last attempt shows why it did not."""
    printed = []
    within(240, lambda: printed.append(sh(command)) or printed, 2, ignoring=[AssertionError])
    return printed[0] if printed else sh(command)


def start(name, command):
    testbed.start(name, *command.split())


def kill(*names):
    for name in names:
        testbed.stop(name, kill=True)


def write(path, *documents):
    with open(path, "w") as file:
        file.write("\n---\n".join(map(json.dumps, documents)))


def configure():
    kubeadm = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    write("kubeadm.yaml", {
        **kubeadm, "kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": ADDRESS}, "nodeRegistration": {"name": NODE},
    }, {
        **kubeadm, "kind": "ClusterConfiguration", "kubernetesVersion": sh("kubeadm version -o short").strip(),
        "certificatesDir": os.path.abspath("pki"), "imageRepository": "127.0.0.1:5000", "apiServer": {"certSANs": ["api.example"]},
        "networking": {"podSubnet": "10.244.0.0/16"},
    })
    sh("kubeadm init phase certs all --config kubeadm.yaml")
    sh("kubeadm init phase kubeconfig all --config kubeadm.yaml --kubeconfig-dir $PWD")
    providers = {"secrets": "aescbc", "configmaps": "secretbox", "widgets.example.com": "aesgcm"}
    write("encryption.json", {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [
        {"resources": [resource], "providers": [{provider: {"keys": [{"name": "k", "secret": base64.b64encode(os.urandom(32)).decode()}]}}]}
        for resource, provider in providers.items()
    ]})


def control_plane():
    configure()
    start("etcd", f"etcd --listen-client-urls {ETCD} --advertise-client-urls {ETCD} --listen-peer-urls http://127.0.0.1:12380")
    start("apiserver", f"""kube-apiserver --etcd-servers {ETCD} --advertise-address {ADDRESS} --authorization-mode Node,RBAC
        --allow-privileged --client-ca-file pki/ca.crt --tls-cert-file pki/apiserver.crt --tls-private-key-file pki/apiserver.key
        --service-cluster-ip-range 10.96.0.0/12 --service-account-issuer https://kubernetes.default.svc.cluster.local
        --service-account-key-file pki/sa.pub --service-account-signing-key-file pki/sa.key --encryption-provider-config encryption.json""")
    retry_sh("kubectl --kubeconfig super-admin.conf get --raw /readyz")
    sh("kubectl --kubeconfig super-admin.conf create clusterrolebinding kubeadm:cluster-admins --clusterrole cluster-admin "
       "--group kubeadm:cluster-admins")
    os.environ["KUBECONFIG"] = os.path.abspath("admin.conf")
    start("controllers", """kube-controller-manager --kubeconfig controller-manager.conf --secure-port 0 --leader-elect=false
        --use-service-account-credentials --root-ca-file pki/ca.crt --service-account-private-key-file pki/sa.key
        --allocate-node-cidrs --cluster-cidr 10.244.0.0/16 --flex-volume-plugin-dir flex""")
    start("scheduler", "kube-scheduler --kubeconfig scheduler.conf --secure-port 0 --leader-elect=false")
    for phase in "upload-config kubeadm", "addon all":
        sh(f"kubeadm init phase {phase} --config kubeadm.yaml --kubeconfig admin.conf")


def node(images):
    sh("mkdir -p /etc/cni/net.d /opt/cni/bin; ln -s /usr/lib/cni/* /opt/cni/bin")
    write("/etc/cni/net.d/10-pods.conf", {
        "cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isGateway": True, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"},
    })
    with open("containerd.toml", "w") as file:
        file.write(f"""version = 2
            root = "{os.getcwd()}/containerd"
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "docker.io/library/xebec-example:1"
            restrict_oom_score_adj = true""")
    start("containerd", "containerd --config containerd.toml")
    retry_sh(f"ctr -n k8s.io images import '{images}'")
    show_kubelet_its_sysctls()
    write("kubelet.json", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "clusterDNS": ["10.96.0.10"],
        "authentication": {"x509": {"clientCAFile": "pki/ca.crt"}}, "failSwapOn": False, "failCgroupV1": False, "oomScoreAdj": 0,
        "evictionHard": {"memory.available": "10Mi"}, "imageGCHighThresholdPercent": 100, "volumePluginDir": os.path.abspath("flex"),
    })
    kubelet()


def kubelet(flags=""):
    start("kubelet", f"kubelet --config kubelet.json --kubeconfig kubelet.conf --hostname-override {NODE} --node-ip {ADDRESS} {flags}")
