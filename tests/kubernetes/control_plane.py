"""Real etcd, API server, controller manager and scheduler, in the test's own network namespace."""

import json
import secrets
import subprocess

import requests
from support.manual import TARGET, until

PROGRAMS = TARGET / "ci/kubernetes/bin"
PACKAGES = ["kubernetes-server=1.34", "kubernetes-client=1.34", "kubernetes-helm=4", "etcd"]
ETCD = "http://127.0.0.1:12379"

# The test's own address on the network of the pods.
GATEWAY = "192.0.2.1"
PORT = 16443
SERVER = f"https://{GATEWAY}:{PORT}"


def install():
    if not all((PROGRAMS / program).exists() for program in ("etcd", "kube-apiserver", "kubectl", "helm")):
        create = ["micromamba", "create", "--quiet", "--yes", "--prefix", PROGRAMS.parent]
        subprocess.run([*create, "--override-channels", "--channel", "conda-forge", *PACKAGES], check=True)


class ControlPlane:
    """Its processes end with the test's PID namespace."""

    def __init__(self, directory):
        self.directory = directory
        self.token = secrets.token_hex()
        self.certificate = directory / "apiserver.crt"
        self.config = directory / "kubeconfig"
        self.processes = {}

        directory.mkdir()
        (directory / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        subprocess.run(["openssl", "genrsa", "-out", directory / "accounts.key"], check=True, capture_output=True)
        self.use("default")

        self.start(
            "etcd",
            f"--listen-client-urls={ETCD} --advertise-client-urls={ETCD} --listen-peer-urls=http://127.0.0.1:12380",
        )
        # No kubelet reports on the machines, so nothing may taint them for that, here or in the controller manager.
        self.start(
            "kube-apiserver",
            f"--etcd-servers={ETCD} --bind-address={GATEWAY} --secure-port={PORT} --advertise-address={GATEWAY} "
            "--cert-dir=. --token-auth-file=tokens.csv --authorization-mode=RBAC --service-account-issuer=test "
            "--service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key "
            "--service-cluster-ip-range=198.51.100.0/24 --disable-admission-plugins=TaintNodesByCondition",
        )
        until("the API server is ready", self.is_ready, 300)

        common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
        # Without the CronJob controller, a run does not depend on the time of day.
        controllers = "--controllers=*,-node-lifecycle-controller,-cronjob-controller --flex-volume-plugin-dir=plugins"
        self.start("kube-controller-manager", f"{common} {controllers}")
        self.start("kube-scheduler", common)
        until("the controllers run", lambda: self.list("serviceaccounts"), 300)

    def start(self, program, arguments):
        with open(self.directory / f"{program}.log", "w") as log:
            command = [PROGRAMS / program, *arguments.split()]
            self.processes[program] = subprocess.Popen(command, cwd=self.directory, env={}, stdout=log, stderr=log)

    def is_ready(self):
        try:
            return self.request("GET", "/readyz").ok
        except OSError:
            return False

    def use(self, namespace):
        """Makes `namespace` the current one, also for kubectl."""
        self.namespace = namespace
        cluster = {"server": SERVER, "certificate-authority": str(self.certificate)}
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": namespace}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
        }
        self.config.write_text(json.dumps(config))

    def request(self, method, path, body=None):
        """A relative path names a core resource of the current namespace."""
        for program, process in self.processes.items():
            assert process.poll() is None, (self.directory / f"{program}.log").read_text()[-2000:]

        url = SERVER + (path if path.startswith("/") else f"/api/v1/namespaces/{self.namespace}/{path}")
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        with requests.Session() as session:
            session.trust_env = False
            return session.request(method, url, json=body, headers=headers, verify=str(self.certificate), timeout=90)

    def call(self, method, path, body=None):
        """The answer to a request that must succeed, or None if the object does not exist."""
        response = self.request(method, path, body)
        assert response.ok or response.status_code == 404, f"{method} {path}: {response.text}"
        return response.json() if response.ok else None

    def list(self, resource, group=None):
        """The objects of the current namespace, by name."""
        path = f"/apis/{group}/v1/namespaces/{self.namespace}/{resource}" if group else resource
        return {item["metadata"]["name"]: item for item in self.call("GET", path)["items"]}

    def endpoints(self):
        """The endpoints that DNS would publish, by Service."""
        services = {}
        for part in self.list("endpointslices", "discovery.k8s.io").values():
            ready = [endpoint for endpoint in part["endpoints"] or [] if endpoint["conditions"]["ready"]]
            services.setdefault(part["metadata"]["labels"]["kubernetes.io/service-name"], []).extend(ready)
        return services
