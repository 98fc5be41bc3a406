"""Hosts on one machine: each has its own network namespace, and its own writable view of /usr, /etc and /var."""

import os
import subprocess
import sys
from pathlib import Path

from support.manual import until

STAND_INS = Path(__file__).resolve().parent / "stand_ins"
ISOLATED = "TREFOIL_TEST_ISOLATED"

SET_UP = """
set -eu
for tree in usr etc var; do
    mkdir -p "$1/upper/$tree" "$1/work/$tree"
    mount -t overlay overlay -o "lowerdir=/$tree,upperdir=$1/upper/$tree,workdir=$1/work/$tree" "/$tree"
done
mount -t tmpfs tmpfs /run
ip link set lo up
touch "$1/ready"
exec sleep infinity
"""


def isolate():
    """Restarts this script in namespaces of its own. Nothing in them has a route out, or outlives the script."""
    if ISOLATED not in os.environ:
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.execvpe(unshare[0], [*unshare, sys.executable, *sys.argv], {**os.environ, ISOLATED: "1"})
    ip("link add switch type bridge")
    ip("link set switch up")


def ip(arguments):
    subprocess.run(["ip", *arguments.split()], check=True)


class Host:
    """A host on the network 192.0.2.0/24. Its home directory is reachable from the others, for `scp`."""

    def __init__(self, directory, number):
        self.directory = directory
        self.number = number
        self.address = f"192.0.2.{number}"
        self.home = directory / self.address
        self.home.mkdir()
        state = directory / f"host-{number}"
        self.process = subprocess.Popen(["unshare", "--net", "--mount", "sh", "-c", SET_UP, "sh", state])
        until("the host is set up", lambda: self.process.poll() is not None or (state / "ready").exists())
        assert self.process.poll() is None, "cannot set up the host's mounts"
        ip(f"link add port{number} type veth peer name eth0 netns {self.process.pid}")
        ip(f"link set port{number} master switch up")
        self.move_to(self.address)

    def move_to(self, address):
        self.address = address
        self.run(f"ip address flush eth0; ip address add {address}/24 dev eth0; ip link set eth0 up")

    def start(self, script, variables=None, **options):
        """Starts a bash script as root, in the home directory."""
        environment = {
            "PATH": f"{STAND_INS}:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(self.home),
            "HOMES": str(self.directory),
            "AWS_EC2_METADATA_DISABLED": "true",
            **(variables or {}),
        }
        enter = ["nsenter", "--target", str(self.process.pid), "--net", "--mount"]
        command = [*enter, "bash", "-euo", "pipefail", "-c", f"cd\n{script}"]
        return subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, text=True, **options)

    def attempt(self, script, variables=None):
        """Runs a script; returns its exit code, standard output and standard error."""
        process = self.start(script, variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        output, errors = process.communicate(timeout=600)
        return process.returncode, output, errors

    def run(self, script, variables=None):
        """Runs a script that must succeed; returns its standard output."""
        code, output, errors = self.attempt(script, variables)
        assert code == 0, f"exit code {code} on {self.address}:\n{script}\n{output}\n{errors}"
        return output
