"""A pod without a container runtime: its command, variables, volumes, user and probes, in namespaces of its own."""

import base64
import contextlib
import http.client
import json
import re
import shlex
import socket
import ssl
import subprocess
import time

from support.manual import ROOT

# The last of each instruction in the Containerfile.
IMAGE = dict(re.findall(r"^([A-Z]+) (.*)", (ROOT / "server/packaging/Containerfile").read_text(), re.MULTILINE))

# Probes and the preStop hook run this many times as fast as the manifest says.
PROBE_SPEEDUP = 5

RESTART_PAUSE_S = 3

# The only setting that does not come from the manifest. It saves CPU time.
FEW_VNODES = {"TREFOIL_CLUSTER_VNODES": "16"}


class Pod:
    def __init__(self, api, host, description):
        self.api = api
        self.host = host
        self.metadata = description["metadata"]
        self.name = self.metadata["name"]
        self.spec = description["spec"]
        (self.container,) = self.spec["containers"]
        self.ports = {port["name"]: port["containerPort"] for port in self.container.get("ports", [])}
        assert {str(port) for port in self.ports.values()} <= set(IMAGE["EXPOSE"].split()), "a port is not exposed"

        self.log = host.home / "log"
        self.log.touch()
        self.process = None
        self.is_ready = False
        self.is_deleted = False
        self.reported = None

        self.variables = self.read_variables()
        self.mount()

    def data(self, resource, name, reference):
        found = self.api.call("GET", f"{resource}/{name}")
        assert found or reference.get("optional"), f"{self.name} needs {resource}/{name}"
        data = found["data"] if found else {}
        return {key: base64.b64decode(text).decode() if resource == "secrets" else text for key, text in data.items()}

    def read_variables(self):
        variables = dict(FEW_VNODES)
        for source in self.container.get("envFrom", []):
            reference = source.get("secretRef") or source["configMapRef"]
            data = self.data("secrets" if "secretRef" in source else "configmaps", reference["name"], reference)
            variables |= {source.get("prefix", "") + key: value for key, value in data.items()}

        for variable in self.container.get("env", []):
            field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            value = self.metadata[field.removeprefix("metadata.")] if field else variable["value"]
            variables[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], value)
        return variables

    def source(self, volume):
        """The directory that holds a volume."""
        if claim := volume.get("persistentVolumeClaim"):
            name = self.api.call("GET", f"persistentvolumeclaims/{claim['claimName']}")["spec"]["volumeName"]
            return self.api.call("GET", f"/api/v1/persistentvolumes/{name}")["spec"]["hostPath"]["path"]

        if reference := volume.get("secret"):
            files = self.data("secrets", reference["secretName"], reference)
        else:
            reference = volume["configMap"]
            files = self.data("configmaps", reference["name"], reference)

        directory = self.host.home / volume["name"]
        directory.mkdir()
        for name, text in files.items():
            (directory / name).write_text(text)
            (directory / name).chmod(reference["defaultMode"])
        return directory

    def mount(self):
        volumes = {volume["name"]: volume for volume in self.spec.get("volumes", [])}
        group = self.spec["securityContext"].get("fsGroup", 0)
        script = []
        for mount in self.container.get("volumeMounts", []):
            source = self.source(volumes[mount["name"]])
            mode = "ro" if mount.get("readOnly") else "rw"
            script.append(f"chgrp -R {group} {source}; chmod g+rwxs {source}")
            script.append(f"mount --mkdir --bind -o {mode} {source} {mount['mountPath']}")

        if self.container["securityContext"]["readOnlyRootFilesystem"]:
            script.append("for tree in / /usr /etc /var /run; do mount -o remount,bind,ro $tree; done")
        self.host.run("\n".join(script))

    def as_user(self):
        """The words that run a command with the container's user and variables."""
        user, group = IMAGE["USER"].split(":")
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        identity = ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups", "--no-new-privs"]
        defaults = ["PATH=/usr/bin", f"HOME={IMAGE['WORKDIR']}", "AWS_EC2_METADATA_DISABLED=true"]
        return [*identity, "env", "--ignore-environment", f"--chdir={IMAGE['WORKDIR']}", *defaults, *variables]

    def start(self):
        command = self.container.get("command", json.loads(IMAGE["ENTRYPOINT"])) + self.container.get("args", [])
        with open(self.log, "a") as log:
            self.process = self.host.start(f"exec {shlex.join(self.as_user() + command)}", stdout=log, stderr=log)

    def passes(self, probe):
        seconds = probe["timeoutSeconds"]
        try:
            if tcp := probe.get("tcpSocket"):
                socket.create_connection((self.host.address, self.ports[tcp["port"]]), seconds).close()
                return True

            # The kubelet does not verify certificates either.
            get = probe["httpGet"]
            assert get["scheme"] == "HTTPS"
            options = {"timeout": seconds, "context": ssl._create_unverified_context()}
            connection = http.client.HTTPSConnection(self.host.address, self.ports[get["port"]], **options)
            connection.request("GET", get["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False

    def results(self, name):
        """The results of a probe for as long as the container should run. A missing probe passes."""
        probe = self.container.get(name)
        while self.process.poll() is None and not self.is_deleted:
            yield not probe or self.passes(probe)
            time.sleep((probe["periodSeconds"] if probe else 1) / PROBE_SPEEDUP)

    def watch(self):
        """Reports the readiness of the container until it exits or the pod is deleted."""
        self.report("Running", False)
        any(self.results("startupProbe"))

        probe = self.container.get("readinessProbe", {})
        streak = 0
        for passed in self.results("readinessProbe"):
            streak = streak + 1 if passed != self.is_ready else 0
            if streak >= probe.get("successThreshold" if passed else "failureThreshold", 1):
                self.report("Running", passed)
                streak = 0

    def report(self, phase, is_ready):
        self.is_ready = is_ready
        if self.reported != (phase, is_ready):
            self.reported = (phase, is_ready)
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            status = {"phase": phase, "podIP": self.host.address, "conditions": [ready]}
            self.api.call("PATCH", f"pods/{self.name}/status", {"status": status})

    def stop(self):
        """Lets the container run until its preStop hook ends, and then terminates it."""
        if hook := self.container.get("lifecycle", {}).get("preStop"):
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(hook["sleep"]["seconds"] / PROBE_SPEEDUP)

        self.process.terminate()
        self.process.wait(self.spec["terminationGracePeriodSeconds"])

    def run(self, may_start):
        """Runs the container by the pod's restart policy, and removes the pod once it is deleted."""
        self.report("Pending", False)
        while not self.is_deleted:
            if self.process and self.spec["restartPolicy"] == "Never":
                self.report("Failed" if self.process.returncode else "Succeeded", False)
            elif may_start():
                self.start()
                self.watch()
                if self.is_deleted:
                    break
                self.report("Running", False)
            time.sleep(RESTART_PAUSE_S)

        if self.process:
            self.stop()
        self.is_ready = False
        self.host.process.kill()
        self.api.call("DELETE", f"pods/{self.name}", {"gracePeriodSeconds": 0})
