"""The steps for the package and trefoil.service. The manual's address of node 1 is on the guest's loopback device."""

from machine import ADMIN
from timers import BACKUP_SETTINGS, CREDENTIALS, DEV_ENDPOINT, TIMERS

SETTINGS = "/etc/trefoil/node.toml"
STARTING = "Starting and stopping a node"
FLIGHTS = 3007

# Edits of the settings as sed scripts, each with a part of its error message. They fail at different stages of a start.
MISTAKES = {
    r"s/^\[tls\]/[tls/": "node.toml: invalid TOML on line",
    "s/tls.key/absent.key/": "/etc/trefoil/tls/absent.key",
    "s/192.0.2.1:9440/192.0.2.9:9440/": "cannot listen on node.client_address",
    r'/^\[auth\]/a audit_dir = "/srv/outside"': "check auth.audit_dir",
    "s,/var/lib/trefoil,/srv/outside,": "Read-only file system",
}


def install(machine):
    machine.run("ip address add 192.0.2.1/32 dev lo")
    machine.follow("Forming a cluster", only="dpkg")

    for unit in ["trefoil", *TIMERS]:
        machine.expect(unit, ActiveState="inactive", UnitFileState="disabled")
    assert machine.run("systemd-analyze verify --man=no /usr/lib/systemd/system/trefoil*") == ""


def join(machine):
    """With the settings that the package creates, a node joins the cluster that serves the buckets."""
    variables = f"TREFOIL_JOIN={DEV_ENDPOINT}\nTREFOIL_NODE_ZONE=a\n{CREDENTIALS}TREFOIL_JOIN_TOKEN="
    machine.write("/etc/trefoil/environment", f"{variables}mistyped\n")
    expect_refusal(machine, "token")

    token = machine.run(f"trefoil --endpoint {DEV_ENDPOINT} token create 2>/dev/null")
    machine.write("/etc/trefoil/environment", variables + token)
    machine.run("systemctl start trefoil")
    machine.wait_until_serving()
    machine.run("systemctl stop trefoil && rm -r /var/lib/trefoil/* /etc/trefoil/environment")

    # Only the buckets are needed from here on, and an idle node is costly to emulate.
    parent = machine.properties("buckets")["MainPID"]
    machine.run(f"kill -STOP $(cat /proc/{parent}/task/*/children)")


def start_without_peers(machine):
    """The start of the first of three nodes returns, although the cluster cannot form."""
    machine.follow("Forming a cluster", only="trefoil certs")
    machine.run("cp -r certs/node-1 .")
    machine.follow("Forming a cluster", block=1, before="N=1 ZONE=a")

    machine.wait_for_log("trefoil", "waiting for all initial members")
    waiting = "contacting the other members, then replaying the commit log"
    machine.expect("trefoil", ActiveState="active", StatusText=waiting, UnitFileState="enabled")

    machine.run("systemctl stop trefoil")
    machine.expect("trefoil", ActiveState="inactive", Result="success")


def expect_refusal(machine, cause):
    """A start fails, and logs the cause."""
    machine.run("journalctl --sync && journalctl --lines 1 --cursor-file /run/cursor")
    machine.follow(STARTING, block=1, only="systemctl start", status=1)
    machine.run("systemctl stop trefoil && journalctl --sync")

    log = machine.run("journalctl --unit trefoil --output cat --cursor-file /run/cursor; rm /run/cursor")
    assert any(line.startswith("trefoild: ") and cause in line for line in log.splitlines()), log


def refuse(machine, edit, cause):
    machine.run(f"sed -i.good '{edit}' {SETTINGS}")
    expect_refusal(machine, cause)
    machine.run(f"mv {SETTINGS}.good {SETTINGS}")


def refuse_bad_settings(machine):
    # The node owns this directory, so only the unit's sandbox keeps it out.
    machine.run("install -d -o trefoil /srv/outside")
    for edit, cause in MISTAKES.items():
        refuse(machine, edit, cause)

    refuse(machine, "/^data_dir/d", "node.data_dir is missing")
    machine.follow(STARTING, block=1, only="journalctl")


def serve_alone(machine):
    """A cluster of one node, with backups and an audit log, runs within the unit's limits."""
    machine.run(rf"""sed -i -e '/192.0.2.[23]/d' -e '/^\[cluster\]/a vnodes = 16' {SETTINGS}""")
    machine.write("added", f'audit_dir = "/var/log/trefoil"\n[limits]\ntimeout_default_ms = 60000\n{BACKUP_SETTINGS}')
    machine.write("/etc/trefoil/environment", CREDENTIALS)
    machine.run(f"cat added >>{SETTINGS} && chmod 600 /etc/trefoil/environment")

    # As at a boot.
    machine.run("systemctl start multi-user.target")
    machine.wait_until_serving()
    machine.trefoil("schema apply /usr/share/trefoil/examples/flights.cql")
    machine.trefoil("import demo.flights /usr/share/trefoil/examples/flights-sample.csv --null NA")

    process = f"/proc/{machine.properties('trefoil')['MainPID']}"
    assert machine.run(f"stat --format %U {process}") == "trefoil\n"
    machine.run(f"grep -E '^Max open files +1048576 +1048576 ' {process}/limits")
    machine.run("grep -r flights /var/log/trefoil")

    machine.follow("Checking a host and a cluster", before=ADMIN)
    machine.run("zgrep findings support.jsonl.gz >/dev/null")


def expect_flights(machine):
    machine.wait_until_serving()
    assert machine.trefoil("scan demo.flights --count") == f"{FLIGHTS}\n"


def restart_after_a_kill(machine):
    machine.expect("trefoil", NRestarts="0")
    machine.run("systemctl kill --signal KILL trefoil")
    machine.wait_until("trefoil", "NRestarts", 1)
    machine.wait_until("trefoil", "ActiveState", "active")
    expect_flights(machine)

    machine.follow(STARTING, only="stop")
    machine.expect("trefoil", ActiveState="inactive", Result="success", StatusText="stopped")

    # These settings are valid, but contradict the data directory.
    refuse(machine, "s/vnodes = 16/vnodes = 32/", "its number of vnodes was 16")

    machine.follow(STARTING, only="start")
    expect_flights(machine)
    machine.follow(STARTING, only="show")


def configuration(machine):
    return machine.run("find /etc/trefoil -type f -printf '%p %u %g %m\\n' -exec md5sum {} + | sort").splitlines()


def upgrade(machine):
    """An upgrade loads the new unit, and leaves the process, the timers, the settings and the data alone."""
    runs_installed_program = "[ /proc/$(systemctl show trefoil --value -p MainPID)/exe -ef /usr/bin/trefoild ]"
    process = machine.properties("trefoil")["MainPID"]
    before = configuration(machine)

    machine.follow("Upgrading the package", only="dpkg", before="cd newer")
    machine.expect("trefoil", MainPID=process, Description="Trefoil node, newer")
    assert machine.attempt(runs_installed_program) == (1, "")
    assert configuration(machine) == before
    for unit in ["trefoil", *TIMERS]:
        machine.expect(unit, ActiveState="active", UnitFileState="enabled")

    machine.follow("Upgrading the package", only="restart")
    machine.run(runs_installed_program)
    expect_flights(machine)


def remove(machine):
    """Nothing of the package runs afterwards, and the data is usable even after a purge."""
    before = configuration(machine)
    machine.run(f"systemctl start trefoil && cp {SETTINGS} saved.toml")
    machine.wait_until_serving()

    # One job has failed, and the other is waiting for its bucket.
    machine.run("sed -i.good 's/^OPTIONS=.*/OPTIONS=--mistyped/' /etc/trefoil/prune.env")
    assert machine.attempt("systemctl start trefoil-prune")[0] == 1
    machine.run("mv /etc/trefoil/prune.env{.good,}")
    machine.run("systemctl freeze buckets && systemctl start --no-block trefoil-mirror")
    machine.wait_until("trefoil-mirror", "ActiveState", "activating")

    machine.follow("Removing the package", only="--remove")
    machine.run("systemctl thaw buckets")
    left = machine.run("systemctl list-units --all --no-legend 'trefoil*'; find /etc/systemd -name '*trefoil*'")
    assert left == "", left
    assert configuration(machine) == before

    machine.follow("Removing the package", only="--purge")
    left = machine.run("find /usr/bin /usr/lib/systemd /var/lib/systemd -name '*trefoil*'")
    assert left == "", left
    assert configuration(machine) == [line for line in before if SETTINGS not in line]

    machine.run(f"dpkg -i newer/*.deb && cp saved.toml {SETTINGS} && systemctl start trefoil")
    expect_flights(machine)
