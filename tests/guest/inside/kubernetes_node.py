"""Kubernetes on one node, with containerd, CoreDNS and local volumes. It has no kube-proxy. Daemons and pods log to /mnt."""

import json
import os
import secrets
from pathlib import Path

from system import DATA_DISK, log, sh, succeeds, wait_for

ADDRESS = "10.0.0.1"
DIRECTORY = Path("/run/kubernetes")

CONTAINERD_TOML = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "example.com/orders:v1"
cni = { bin_dir = "/usr/lib/cni", conf_dir = "/run/kubernetes" }
"""

# The lifetimes of records are those that kubeadm sets.
COREFILE = f"""
cluster.local {{
    bind {ADDRESS}
    kubernetes {{
        kubeconfig kubeconfig
        ttl 30
    }}
    cache 30
}}
"""

POD_NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [{"type": "bridge", "isDefaultGateway": True, "ipam": {"type": "host-local", "subnet": "10.1.0.0/24"}}],
}

KUBELET_YAML = f"""
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDNS: [{ADDRESS}]
clusterDomain: cluster.local
podLogsDir: /mnt/pods
makeIPTablesUtilChains: false
authentication: {{ anonymous: {{ enabled: true }}, webhook: {{ enabled: false }} }}
authorization: {{ mode: AlwaysAllow }}
"""

STORAGE_CLASS_YAML = """
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local
  annotations: { storageclass.kubernetes.io/is-default-class: "true" }
provisioner: kubernetes.io/no-provisioner
"""

VOLUME_YAML = """
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: volume-{index}
spec:
  storageClassName: local
  accessModes: [ReadWriteOnce]
  capacity:
    storage: 10Gi
  local:
    path: /srv/{index}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - {{ key: kubernetes.io/hostname, operator: Exists }}
"""


def start_kubernetes(volumes):
    """Afterwards, kubectl and helm work in this process's environment."""
    DIRECTORY.mkdir()
    os.environ["PATH"] += ":/opt/kubernetes/bin"
    os.environ["KUBECONFIG"] = str(DIRECTORY / "kubeconfig")
    sh(f"modprobe --all overlay veth bridge; ip address add {ADDRESS}/32 dev lo")
    _start_containerd()
    _write_credentials()
    _start_control_plane()
    _start_kubelet()
    (DIRECTORY / "Corefile").write_text(COREFILE)
    _start("coredns")
    _create_volumes(volumes)


def _start(program, *options):
    log(f"starting {program}")
    unit = f"--working-directory {DIRECTORY} --setenv PATH -p Delegate=yes -p StandardOutput=append:/mnt/{program}.log"
    sh(f"systemd-run --quiet {unit} {program} {' '.join(options)}")


def _start_containerd():
    (DIRECTORY / "containerd.toml").write_text(CONTAINERD_TOML)
    (DIRECTORY / "pods.conflist").write_text(json.dumps(POD_NETWORK))
    _start("containerd", "--config=containerd.toml")
    wait_for(lambda: succeeds("ctr version"), "containerd is ready")
    sh("ctr --namespace k8s.io images import /image.tar")


def _write_credentials():
    token = secrets.token_hex()
    (DIRECTORY / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    sh(f"""
        cd {DIRECTORY}
        openssl req -quiet -x509 -newkey rsa:2048 -nodes -subj /CN=guest -addext subjectAltName=IP:{ADDRESS} -keyout tls.key -out tls.crt
        kubectl config set-cluster guest --server https://{ADDRESS}:6443 --certificate-authority tls.crt
        kubectl config set-credentials admin --token {token}
        kubectl config set-context guest --cluster guest --user admin
        kubectl config use-context guest
    """)


def _start_control_plane():
    _start("etcd")
    _start(
        "kube-apiserver",
        f"--etcd-servers=http://127.0.0.1:2379 --advertise-address={ADDRESS} --service-cluster-ip-range=10.96.0.0/24",
        "--tls-cert-file=tls.crt --tls-private-key-file=tls.key --token-auth-file=tokens.csv",
        f"--service-account-issuer=https://{ADDRESS} --service-account-key-file=tls.key --service-account-signing-key-file=tls.key",
    )
    wait_for(lambda: succeeds("kubectl get --raw /readyz"), "the API server is ready")
    for program in ("kube-controller-manager", "kube-scheduler"):
        _start(program, "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false")


def _start_kubelet():
    # The kubelet needs a clock speed, which User-mode Linux does not report.
    (DIRECTORY / "cpuinfo").write_text(Path("/proc/cpuinfo").read_text() + "cpu MHz\t\t: 2000.000\n")
    sh(f"mount --bind {DIRECTORY}/cpuinfo /proc/cpuinfo")
    (DIRECTORY / "kubelet.yaml").write_text(KUBELET_YAML)
    _start("kubelet", f"--config=kubelet.yaml --kubeconfig=kubeconfig --node-ip={ADDRESS}")
    wait_for(lambda: succeeds("kubectl wait node/guest --for condition=Ready"), "the node is ready")


def _create_volumes(count):
    sh(f"mkfs.ext4 -q {DATA_DISK}; mount {DATA_DISK} /srv")
    for index in range(count):
        Path(f"/srv/{index}").mkdir()
    (DIRECTORY / "storage.yaml").write_text(STORAGE_CLASS_YAML + "".join(VOLUME_YAML.format(index=index) for index in range(count)))
    sh(f"kubectl create --validate=false --filename {DIRECTORY}/storage.yaml")
