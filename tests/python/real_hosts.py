"""Installs the Debian package on five hosts in network namespaces, and follows docs/install.md word for word.

Usage: real_hosts.py [DIRECTORY]. The directory holds the output of `.ci/run dist`; without it, the debug binaries are
packed. Needs root, dpkg, iproute2 and nftables.
"""

import csv
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import yaml
from support.hosts import Host, isolate
from support.manual import BINARIES, ROOT, blocks, until
from support.transcript import matches, read_block

FLIGHTS = 3007
PASSWORD = "only-for-this-test"
RESTART_SECONDS_MAX = 30


def trefoil(workstation, arguments, variables=None):
    """The exit code, output and errors of a command run as `admin`."""
    endpoints = ",".join(f"192.0.2.{number}:9440" for number in (1, 2, 3))
    defaults = {"TREFOIL_ENDPOINT": endpoints, "TREFOIL_TLS_DIR": "certs/admin"}
    return workstation.attempt(f"trefoil {arguments}", defaults | (variables or {}))


def count(workstation, consistency, variables=None):
    code, output, _ = trefoil(workstation, f"scan demo.flights --count --consistency {consistency}", variables)
    return int(output) if code == 0 else None


def addresses(workstation, variables=None):
    """The client address of each node that is up."""
    code, output, _ = trefoil(workstation, "status --json", variables)
    nodes = json.loads(output)["nodes"] if code == 0 else []
    return {node["id"]: node["client_address"] for node in nodes if node["alive"]}


def flights(path, null):
    with open(path, newline="") as file:
        rows = [{name: "" if text == null else text for name, text in row.items()} for row in csv.DictReader(file)]
    return sorted(sorted(row.items()) for row in rows)


def form_cluster(workstation, hosts):
    hand_out, on_each_host, add_role = blocks("install.md", "Forming a cluster", "sh")
    workstation.run(hand_out)
    for host, zone in zip(hosts, "abc", strict=True):
        host.run(f"N={host.number} ZONE={zone}\n{on_each_host}")

    (transcript,) = blocks("install.md", "Forming a cluster", "console")
    load = read_block("Forming a cluster", 2, "console", transcript)
    output = workstation.run("\n".join(["exec 2>&1", *(command.text for command in load), add_role]))
    shown = "\n".join(line for command in load for line in command.shown)
    assert matches(shown, re.sub(r", \S+ requests? retried", "", output)), output
    assert f"\n{FLIGHTS}\n" in output and not re.search("^ *failed", output, re.MULTILINE), output
    assert flights(workstation.home / "flights.csv", "") == flights(ROOT / "tests/data/flights-sample.csv", "NA")


def check_closed(workstation):
    workstation.run("mkdir anonymous && cp certs/admin/{ca.crt,server-name} anonymous/")
    for directory, command, expected in [
        ("anonymous", "status", "requires a client certificate"),
        ("certs/reporting", 'delete demo.flights \'{"origin": "JFK", "year": 2013, "month": 1}\'', "write"),
    ]:
        code, _, errors = trefoil(workstation, f"--tls-dir {directory} {command}")
        assert code == 1 and expected in errors, errors
    code, _, errors = workstation.attempt("TREFOIL_PASSWORD=x trefoil --endpoint 192.0.2.1:9440 --user app status")
    assert code == 1 and "refusing to send a password" in errors, errors


def cut_off_zone(workstation, host):
    host.run(
        "nft add table inet cut\n"
        "for hook in input output; do\n"
        '    nft add chain inet cut $hook "{ type filter hook $hook priority 0; policy drop; }"\n'
        "done"
    )
    key = {"origin": "JFK", "year": 2013, "month": 1, "day": 1, "sched_dep_time": 2359, "carrier": "XX", "flight": 1}
    code, _, errors = trefoil(workstation, f"put demo.flights '{json.dumps(key)}' --consistency QUORUM")
    assert code == 0, errors
    assert count(workstation, "QUORUM") == FLIGHTS + 1
    until("the zone is seen to be down", lambda: sorted(addresses(workstation)) == [1, 2])
    code, output, _ = trefoil(workstation, "doctor --cluster-only")
    assert code == 1 and re.search(r"failed +node 3 +state", output), output
    host.run("nft delete table inet cut")
    until("all replicas serve", lambda: count(workstation, "ALL") == FLIGHTS + 1)


def permute_addresses(workstation, hosts):
    for host in hosts:
        host.run("systemctl stop trefoil")
    for host in hosts:
        host.move_to(f"192.0.2.{host.number % 3 + 1}")
        host.run(f"sed -i '/_address/s/192.0.2.{host.number}/{host.address}/' /etc/trefoil/node.toml")
    workstation.run("ip neighbour flush all")
    started = time.monotonic()
    for host in hosts:
        host.run("systemctl start trefoil")
    moved = {host.number: f"{host.address}:9440" for host in hosts}
    until("all nodes are up at their new addresses", lambda: addresses(workstation) == moved, RESTART_SECONDS_MAX)
    until("all replicas serve", lambda: count(workstation, "ALL") == FLIGHTS + 1, RESTART_SECONDS_MAX)
    seconds = time.monotonic() - started
    assert seconds < RESTART_SECONDS_MAX, seconds
    return seconds


def add_host(workstation, host):
    """A node joins under the unit and serves CQL, also after a reinstallation and without the variables."""
    hand_out, on_new_host = blocks("install.md", "Adding a host", "sh")
    admin = {"TREFOIL_ENDPOINT": "192.0.2.1:9440", "TREFOIL_TLS_DIR": "certs/admin"}
    workstation.run(hand_out, admin)
    host.run(on_new_host)
    until("the new node serves CQL", lambda: serves_cql(workstation, host))
    host.run("systemctl stop trefoil && rm /etc/trefoil/environment && echo '# edited' >>/etc/trefoil/node.toml")
    host.run("dpkg -i trefoil_*.deb && grep edited /etc/trefoil/node.toml && systemctl start trefoil")
    until("it serves CQL again", lambda: serves_cql(workstation, host))
    check_purge(host, "/var/lib/trefoil/tls/tls.key")


def check_cql(workstation, hosts):
    workstation.run(f"echo {PASSWORD} >password")
    code, _, errors = trefoil(workstation, "role password reporting <password")
    assert code == 0, errors
    until("all nodes serve CQL", lambda: all(serves_cql(workstation, host) for host in hosts))


def serves_cql(workstation, host):
    query = "SELECT origin FROM demo.flights LIMIT 1"
    cqlsh = f"{sys.executable} -m cqlshlib --ssl -u reporting -p {PASSWORD} -e '{query}' {host.address}"
    variables = {"SSL_CERTFILE": "certs/ca/ca.crt", "PYTHONPATH": os.pathsep.join(sys.path)}
    return "(1 rows)" in workstation.attempt(cqlsh, variables)[1]


def check_packages(host, packages):
    """The units and the sample settings are valid, the timers are off, the tarball runs, and a purge keeps the data."""
    units = "/usr/lib/systemd/system/trefoil{.service,-{prune,mirror}.{service,timer}}"
    host.run(f"ls {units} /usr/share/trefoil/examples/{{prune,mirror}}.env")
    assert host.run("find /etc/systemd /usr/lib/systemd -type l -name 'trefoil-*' 2>/dev/null || true") == ""
    if shutil.which("systemd-analyze"):
        assert host.run(f"systemd-analyze verify --man=no {units} 2>&1") == ""
    host.run(f"mkdir tarball && tar -xf {packages}/*.tar.gz -C tarball --strip-components 1")
    host.run("tarball/bin/trefoil --version && source tarball/share/bash-completion/completions/trefoil")
    host.run(f"ls {units.replace('/usr', 'tarball')}")
    assert ".symtab" not in host.run("readelf --sections /usr/bin/trefoild /usr/bin/trefoil")
    written = blocks("install.md", "Forming a cluster", "sh")[1].split("<<EOF\n")[1].split("EOF\n")[0]
    sample = host.run("grep -v '^#' /usr/share/trefoil/examples/node.toml")
    assert sample.split() == written.replace("$ZONE", "a").replace("$N", "1").split()


def check_purge(host, key="/etc/trefoil/tls/tls.key"):
    host.run("systemctl stop trefoil && dpkg --purge trefoil")
    host.run("test ! -e /usr/bin/trefoild -a ! -e /etc/trefoil/node.toml")
    host.run(f"test -e /var/lib/trefoil/store/MANIFEST -a -e {key}")


def start_pod(host, manifest):
    """Runs the StatefulSet's container on a host, with its volumes, variables and arguments."""
    container = manifest["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]
    fields = {"metadata.name": f"trefoil-{host.number}", "metadata.namespace": "default"}
    variables = {}
    for variable in container["env"]:
        value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        variables[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], value)
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    (host.home / "node.toml").write_text(manifest["ConfigMap"]["data"]["node.toml"])
    host.run(f"install -D -t {mounts['config']} node.toml && install -D -t {mounts['tls']} secret/*")
    return host.start(f"exec {shlex.join(container['command'] + container['args'])} >>/run/trefoil.log 2>&1", variables)


def is_ready(workstation, host, manifest):
    container = manifest["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    probes = f": </dev/tcp/{host.address}/{ports[container['livenessProbe']['tcpSocket']['port']]}"
    for get in (container["startupProbe"]["httpGet"], container["readinessProbe"]["httpGet"]):
        url = f"{get['scheme'].lower()}://{host.address}:{ports[get['port']]}{get['path']}"
        # The kubelet does not verify certificates either.
        probes += f" && curl --insecure --fail --max-time 3 '{url}'"
    return workstation.attempt(probes)[0] == 0


def run_stateful_set(workstation, hosts):
    """Forms a cluster under DNS names, then restarts all pods with new IP addresses."""
    text = workstation.run("cat /usr/share/trefoil/examples/kubernetes.yaml")
    manifest = {document["kind"]: document for document in yaml.safe_load_all(text)}
    (commands,) = blocks("kubernetes.md", "Form a cluster", "sh")
    workstation.run("mkdir pods && cd pods\n" + re.sub("^kubectl .*", "", commands, flags=re.MULTILINE))
    client = {"TREFOIL_ENDPOINT": "trefoil-1.trefoil.default.svc:9440", "TREFOIL_TLS_DIR": "pods/certs/admin"}
    for host in hosts:
        shutil.copytree(workstation.home / "pods/secret", host.home / "secret")
        host.run("dpkg -i trefoil_*.deb")
    for base in (20, 30):
        names = ""
        for host in hosts:
            host.move_to(f"192.0.2.{base + host.number}")
            names += f"{host.address} trefoil-{host.number}.trefoil trefoil-{host.number}.trefoil.default.svc\n"
        for host in [workstation, *hosts]:
            host.run(f"echo '{names}' >/etc/hosts")
        pods = [start_pod(host, manifest) for host in hosts]
        until("all pods are ready", lambda: all(is_ready(workstation, host, manifest) for host in hosts))
        if base == 20:
            examples = "/usr/share/trefoil/examples"
            workstation.run(f"trefoil schema apply {examples}/flights.cql", client)
            workstation.run(f"trefoil import demo.flights {examples}/flights-sample.csv --null NA", client)
        until("all replicas serve", lambda: count(workstation, "ALL", client) == FLIGHTS)
        for host in hosts:
            workstation.run(f": </dev/tcp/{host.address}/9042")
        for pod in pods:
            pod.terminate()
        assert [pod.wait(timeout=120) for pod in pods] == [0, 0, 0]


def main():
    isolate()
    with tempfile.TemporaryDirectory() as directory:
        directory = Path(directory)
        packages = Path(sys.argv[1]).resolve() if sys.argv[1:] else directory / "packages"
        if not sys.argv[1:]:
            subprocess.run([ROOT / "server/packaging/package", BINARIES, packages], check=True)
        *hosts, further, workstation = [Host(directory, number) for number in (1, 2, 3, 4, 10)]
        shutil.copy(next(packages.glob("*.deb")), workstation.home)
        try:
            form_cluster(workstation, hosts)
            check_packages(workstation, packages)
            check_closed(workstation)
            check_cql(workstation, hosts)
            cut_off_zone(workstation, hosts[2])
            seconds = permute_addresses(workstation, hosts)
            add_host(workstation, further)
            for host in hosts:
                check_purge(host)
            run_stateful_set(workstation, hosts)
        except BaseException:
            for host in [*hosts, further]:
                print(f"---- log of node {host.number}\n{host.attempt('tail -n 20 /run/trefoil.log')[1]}")
            raise
    print(json.dumps({"seconds to serve at permuted addresses": round(seconds, 1), "checks": "passed"}))


if __name__ == "__main__":
    main()
