"""A Debian 13 with Docker and a one-node Kubernetes, in namespaces and cgroups of its own.

It has a route to other machines only while it builds the image. Its processes and mounts end with
the process that started it. The logs of its daemons stay in `changes/var/log` of its directory.
"""

import ast
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from jepsen_like.cluster.machines import NAMESPACES
from jepsen_like.cluster.members import wait_until
from jepsen_like.environment import download_environment
from tests.system.packaging.containers import Shell
from tests.system.packaging.debian import MIRROR, ROOT, SUITES

SYSTEM: Final = ROOT / "build" / "container-host"
_DEBIAN: Final = """docker.io docker-cli docker-buildx docker-compose containernetworking-plugins
    etcd-server catatonit iproute2 iptables nftables conntrack procps slirp4netns"""
_CONDA: Final = """kubernetes-client=1.34.3 kubernetes-server=1.34.3 kubernetes-node=1.34.3
    coredns=1.8.4"""
# Debian 13's own Python is too old for the image, so the base image gets conda-forge's.
_PYTHON: Final = f"python={(ROOT / '.python-version').read_text().strip()}"
_PYTHON_HOME: Final = "/opt/python"
BASE_IMAGE_PATH: Final = f"/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:{_PYTHON_HOME}/bin"
_CGROUPS: Final = Path("/sys/fs/cgroup")
_ADDRESS: Final = "198.18.0.1"
# No test reuses a volume, and all of them together claim fewer.
_VOLUMES: Final = 20
# A lower OOM score needs CAP_SYS_RESOURCE, which root lacks on some machines.
_CONTAINERD: Final = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "kvraft.invalid/sandbox:1"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "/run/cni-settings"
"""
_POD_NETWORK: Final = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "type": "ptp",
    "ipam": {"type": "host-local", "subnet": "198.18.1.0/24", "routes": [{"dst": "0.0.0.0/0"}]},
}
_COREFILE: Final = """cluster.local {
    kubernetes {
        kubeconfig /root/.kube/config test
    }
}
. {
    template ANY ANY {
        rcode NXDOMAIN
    }
}
"""
# One key and its certificate serve as the CA, the server, every client and the signer of tokens.
_KEY: Final = "/root/key.pem"
_CERT: Final = "/root/cert.pem"
_CREDENTIALS: Final = f"""
openssl req -x509 -newkey rsa:2048 -noenc -keyout {_KEY} -out {_CERT} \\
    -subj /O=system:masters/CN=test -addext subjectAltName=IP:{_ADDRESS}
kubectl config set-cluster test --server=https://{_ADDRESS}:6443 --certificate-authority={_CERT}
kubectl config set-credentials test --client-certificate={_CERT} --client-key={_KEY}
kubectl config set-context test --cluster=test --user=test
kubectl config use-context test
"""
_VOLUME: Final = """
apiVersion: v1
kind: PersistentVolume
metadata: {generateName: local-}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 8Gi}
  local: {path: PATH}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node]}]
"""


def missing() -> str:
    """The reason why such a host cannot run here; empty if it can."""
    if not os.access(_CGROUPS / "memory/tasks", os.W_OK):
        return "a private Docker and Kubernetes require root and cgroup v1"
    for program in ("debootstrap", "micromamba", "ip"):
        if shutil.which(program) is None:
            return f"{program} is not installed"
    if not Path("/dev/net/tun").exists():
        return "there is no /dev/net/tun here"
    probe = subprocess.run([*NAMESPACES, "--net", "true"], capture_output=True, check=False)
    return f"cannot create namespaces: {probe.stderr.decode().strip()}" if probe.returncode else ""


def _run(*words: str | Path) -> str:
    env = download_environment()
    done = subprocess.run(words, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{words}: {done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


def _copy_pip_settings() -> None:
    """The image's build must reach the package index in the same way as this machine."""
    settings = {}
    # Reversed, so that the environment, which pip lists first, takes precedence.
    for line in reversed(_run(sys.executable, "-m", "pip", "config", "list").splitlines()):
        name, _, value = line.partition("=")
        settings[name.rpartition(".")[2]] = ast.literal_eval(value)
    if "cert" in settings:
        shutil.copy(settings["cert"], SYSTEM / "etc/pip.pem")
        settings["cert"] = "/etc/pip.pem"
    names = settings.keys() & {"cert", "index-url", "proxy", "trusted-host"}
    lines = [f"{name} = {settings[name]}\n" for name in names]
    (SYSTEM / "etc/pip.conf").write_text("".join(["[global]\n", *lines]))


def _install() -> None:
    """Download the host's system and the base image, unless an earlier run has done so."""
    note = SYSTEM / "packages"
    packages = f"{_DEBIAN} {_CONDA} {_PYTHON}"
    if note.exists() and note.read_text().split() == packages.split():
        return
    shutil.rmtree(SYSTEM, ignore_errors=True)
    SYSTEM.mkdir(parents=True)
    debootstrap = "unshare -m debootstrap --variant=minbase --include=ca-certificates"
    _run(*debootstrap.split(), SUITES[13], SYSTEM, MIRROR)
    conda = "micromamba create --yes --override-channels --channel=conda-forge --prefix"
    _run(*conda.split(), f"{SYSTEM}{_PYTHON_HOME}", f"--relocate-prefix={_PYTHON_HOME}", _PYTHON)
    _copy_pip_settings()
    omitted = ("--exclude=./srv/*", "--exclude=*.deb", "--exclude=./var/lib/apt/lists/*")
    _run("tar", "-C", SYSTEM, *omitted, "-cf", SYSTEM / "srv/base.tar", ".")
    # This policy keeps the packages from starting their services.
    (SYSTEM / "usr/sbin/policy-rc.d").write_text("#!/bin/sh\nexit 101\n")
    (SYSTEM / "usr/sbin/policy-rc.d").chmod(0o755)
    apt = "env DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends"
    _run("chroot", SYSTEM, *apt.split(), *_DEBIAN.split())
    _run(*conda.split(), SYSTEM / "opt/conda", *_CONDA.split())
    note.write_text(packages)


@contextmanager
def _cgroup(parent: Path) -> Iterator[Path]:
    """A child of this process's cgroup, so that the limits of this process still apply."""
    (group := parent / f"kvraft-containers-{os.getpid()}").mkdir()
    try:
        for name in ("cpuset.cpus", "cpuset.mems"):
            if (parent / name).exists():
                (group / name).write_text((parent / name).read_text())
        yield group
    finally:
        remove = ["find", group, "-type", "d", "-delete"]
        wait_until(f"{group} is empty", lambda: not subprocess.call(remove), poll_s=0.5)


@contextmanager
def booted(directory: Path, clone: Path) -> Iterator[Host]:
    """A host on which Docker runs. Its shell starts in `clone`."""
    _install()
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, directory / "state", ignore_errors=True)
        groups = []
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if controllers:
                parent = _CGROUPS / controllers.removeprefix("name=") / path.lstrip("/")
                groups.append(stack.enter_context(_cgroup(parent)))
        # The cgroup namespace is rooted where its first process is, so that has to move first.
        join = "".join(f"echo $$ >'{group}/cgroup.procs'; " for group in groups) + 'exec "$@"'
        boot = ["sh", Path(__file__).with_suffix(".sh"), SYSTEM, directory, clone, _ADDRESS]
        command = ["sh", "-ec", join, "sh", *NAMESPACES, "--net", *boot]
        process = subprocess.Popen(
            command, stdin=subprocess.PIPE, text=True, start_new_session=True
        )
        # This closes the host's input at the end, which stops the host.
        stack.enter_context(process)
        yield Host(process, clone)


class Host:
    def __init__(self, process: subprocess.Popen[str], clone: Path) -> None:
        self._process = process
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
        self._init = int(wait_until("the host starts", children.read_text))
        name = Path(f"/proc/{self._init}/comm")
        wait_until("the host has booted", lambda: name.read_text() == "catatonit\n")
        environment = "env -i -C /clone HOME=/root PATH=/usr/sbin:/usr/bin:/opt/conda/bin"
        self.shell = Shell(f"nsenter --target={self._init} --all {environment}".split(), clone)
        self.shell.do("cat >/run/containerd.toml", _CONTAINERD)
        self.shell.do("mkdir /run/cni-settings")
        self.shell.do("cat >/run/cni-settings/pods.conf", json.dumps(_POD_NETWORK))
        self._start("containerd --config=/run/containerd.toml", ready="ctr version")
        self._start_docker()

    def _start(self, command: str, ready: str = "true") -> None:
        words = command.split()
        # The init process reaps an orphan at once, unlike a shell that waits for input.
        line = f"setsid --fork {' '.join(words)} </dev/null >>/var/log/{words[0]}.log 2>&1"
        print(line, file=self._process.stdin, flush=True)
        self.shell.wait_for(ready)

    def _start_docker(self) -> None:
        # The address is that of slirp4netns's resolver.
        flags = "--containerd=/run/containerd/containerd.sock --dns=10.0.2.3"
        self._start(f"dockerd {flags}", ready="docker info")

    def restart_docker(self) -> None:
        pid = self.shell.do("cat /run/docker.pid")
        self.shell.do(f"kill {pid}")
        self.shell.wait_for(f"test ! -e /proc/{pid}")
        self._start_docker()

    @contextmanager
    def online(self) -> Iterator[None]:
        """Connect the host to this machine's network, without changing anything in the latter."""
        enter = f"nsenter --target={self._init} --mount --pid"
        relay = "slirp4netns --configure --disable-host-loopback --exit-fd=0 1 tap0"
        with subprocess.Popen([*enter.split(), *relay.split()], stdin=subprocess.PIPE):
            self.shell.wait_for("ip route | grep default")
            yield

    def load(self, image: str) -> None:
        """Copy an image from Docker to Kubernetes."""
        self.shell.do(f"docker save {image} | ctr --namespace=k8s.io images import -")

    def start_kubernetes(self) -> None:
        self.shell.do(
            "tar -C /usr/bin -ch catatonit | docker import"
            """ --change='CMD ["/catatonit", "-P"]' - kvraft.invalid/sandbox:1"""
        )
        self.load("kvraft.invalid/sandbox:1")
        self.shell.do(_CREDENTIALS)
        self.shell.do("cat >/run/Corefile", _COREFILE)
        self._start("etcd --data-dir=/run/etcd")
        self._start(
            f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={_ADDRESS}
            --tls-cert-file={_CERT} --tls-private-key-file={_KEY} --client-ca-file={_CERT}
            --service-account-key-file={_KEY} --service-account-signing-key-file={_KEY}
            --service-account-issuer=test --service-cluster-ip-range=198.18.2.0/24""",
            ready="kubectl get --raw=/readyz",
        )
        config = "--kubeconfig=/root/.kube/config"
        self._start(f"kube-controller-manager {config} --leader-elect=false")
        self._start(f"kube-scheduler {config} --leader-elect=false")
        self._start(
            f"""kubelet {config} --node-ip={_ADDRESS} --cluster-dns={_ADDRESS} --resolv-conf=
            --cluster-domain=cluster.local --fail-swap-on=false --oom-score-adj=0
            --max-open-files=$(ulimit -Hn) --eviction-hard= --image-gc-high-threshold=100""",
            ready="kubectl wait --for=condition=Ready node/node",
        )
        # The size of the connection table is a setting of the whole machine.
        self._start(f"kube-proxy {config} --conntrack-max-per-core=0")
        self._start("coredns -conf /run/Corefile")
        paths = [self.shell.do("mktemp -d -p /var/lib") for _ in range(_VOLUMES)]
        self.shell.do(f"chmod 755 {' '.join(paths)}")
        self.shell.do("kubectl create -f -", "---".join(_VOLUME.replace("PATH", x) for x in paths))
