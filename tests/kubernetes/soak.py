"""Follows docs/kubernetes.md and docs/helm.md with real nodes under a real control plane. kubelet.py runs the pods.

Usage: soak.py [only=released|present|chart] [binaries=DIRECTORY]. Needs root, iproute2, curl, openssl and micromamba.
"""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import traceback
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "manual"))

import chart
import yaml
from control_plane import GATEWAY, ControlPlane, install
from installation import PATIENCE_S, Installation
from kubelet import NODES, Kubelet
from runner.output import UUID
from runner.page import read_commands
from runner.reader import Reader, end
from support.hosts import ip, isolate
from support.manual import BINARIES, ROOT, until

MANIFEST = "server/packaging/kubernetes.yaml"
RELEASES = ["24c24626", "48f3a47e", "fe99cf10", "c34918fb", "711ec61f"]
# The last release whose manifest lets a rolling update break a quorum.
UNSAFE_RELEASE = "48f3a47e"
ROLL_OUT = "Roll out a change"


def released_manifest(commit):
    return subprocess.check_output(["git", "-C", ROOT, "show", f"{commit}:{MANIFEST}"], text=True)


def roll_out(site):
    """Each pod is replaced once, while both others are ready, and no write fails."""
    site.kubelet.deletions.clear()
    with site.writing():
        site.reader.follow(ROLL_OUT)
        assert site.kubelet.unready() == []
    assert site.kubelet.deletions == [(name, []) for name in reversed(NODES)], site.kubelet.deletions
    assert site.observed_status()["updatedReplicas"] == 3

    site.until_ready()
    site.check_rows()


def earlier_manifests_differ_in_no_immutable_field(site):
    for commit in RELEASES:
        # No pod may start, because the secrets do not exist yet.
        objects = list(yaml.safe_load_all(released_manifest(commit)))
        for each in objects:
            if each["kind"] in ("StatefulSet", "Deployment"):
                each["spec"]["replicas"] = 0
        site.manifest.write_text(yaml.safe_dump_all(objects))

        site.reader.run(f"kubectl apply -f kubernetes.yaml; kubectl apply --dry-run=server -f {ROOT / MANIFEST}")
        site.reader.run("kubectl delete -f kubernetes.yaml")


def released_rolling_update_breaks_quorum(site):
    page = subprocess.check_output(["git", "-C", ROOT, "show", f"{UNSAFE_RELEASE}:docs/install.md"], text=True)
    site.manifest.write_text(released_manifest(UNSAFE_RELEASE))
    site.service = "trefoil"
    for command in read_commands(page):
        if command.heading == "Containers and Kubernetes":
            site.reader.run(command.text)
    site.until_ready()
    site.create_table()

    site.crash("trefoil-1")
    site.until_ready(["trefoil-2", "trefoil-3"])
    site.check_rows("QUORUM")

    stopped = site.kubelet.pods["trefoil-3"]
    site.kubelet.held.add("trefoil-3")
    site.reader.run("kubectl rollout restart statefulset/trefoil")
    stopped.process.wait(PATIENCE_S)
    assert site.kubelet.deletions == [("trefoil-3", ["trefoil-1"])], site.kubelet.deletions
    code, output, errors = site.attempt("SELECT id FROM app.notes", "QUORUM")
    assert code == 1 and "QUORUM needs 2 replicas, but 1 is alive" in output + errors, output + errors

    site.release()
    site.reader.run("kubectl rollout status statefulset/trefoil")
    site.until_ready()


def upgrade_keeps_serving(site):
    site.manifest.write_text((ROOT / MANIFEST).read_text())
    site.reader.follow("Upgrade from an earlier manifest")
    apply_restarts_nothing(site)

    site.service = "trefoil-client"
    site.until_ready()
    roll_out(site)
    assert "trefoil_join_" in site.admin("token create")


def apply_restarts_nothing(site):
    pods = site.live_pods()
    site.reader.follow(ROLL_OUT, only="kubectl apply")
    assert not site.observed_status().get("updatedReplicas") and site.live_pods() == pods, "a pod was taken"


def cluster_forms(site):
    site.manifest.write_text((ROOT / MANIFEST).read_text())
    site.reader.follow("Form a cluster", 0)
    site.reader.follow("Form a cluster", 1, varies=[r"epoch .*"], eventually=True)
    assert len({site.kubelet.zone_of(name) for name in NODES}) == 3
    for name in NODES:
        pod = site.kubelet.pods[name]
        assert pod.passes(pod.container["livenessProbe"])

    site.until_ready()
    site.create_table()


def rollout_waits_for_an_unready_pod(site):
    site.crash("trefoil-1")
    site.until_ready(["trefoil-2", "trefoil-3"])
    pods = site.live_pods()
    site.manifest.write_text(re.sub(r"image: \S+", "image: trefoil:next", site.manifest.read_text()))
    apply_restarts_nothing(site)

    interrupt_rollout(site)
    assert site.live_pods() == pods
    site.write()

    site.release()
    site.until_ready()


def interrupt_rollout(site):
    """Starts a rollout, and ends it after two refusals."""
    log = site.reader.directory / "rollout.log"
    rollout = site.reader.start("\n".join(command.text for command in site.reader.commands(ROLL_OUT)), log.name)
    until("evictions are refused", lambda: log.read_text().count("Cannot evict pod") >= 2, PATIENCE_S)
    end(rollout)


def second_eviction_is_refused(site):
    site.kubelet.held.add("trefoil-2")
    assert [site.evict(name) for name in ("trefoil-2", "trefoil-1", "trefoil-3")] == [True, False, False]
    site.until_ready(["trefoil-1", "trefoil-3"])
    assert not site.evict("trefoil-1")

    site.release()
    site.until_ready()


def bad_setting_stops_at_the_first_pod(site):
    good = site.manifest.read_text()
    site.manifest.write_text(good.replace('format = "json"', 'format = "misspelt"'))
    site.kubelet.deletions.clear()
    interrupt_rollout(site)
    site.until_logged("trefoil-3", "misspelt")
    assert site.kubelet.deletions == [("trefoil-3", [])], site.kubelet.deletions

    site.manifest.write_text(good)
    roll_out(site)


def backups_restore_and_are_pruned(site):
    url = site.start_s3()
    for name in ("backup", "prune"):
        lines = f"AWS_ACCESS_KEY_ID={name}\nAWS_SECRET_ACCESS_KEY=secret\nAWS_ENDPOINT_URL={url}\n"
        (site.reader.directory / f"{name}.env").write_text(lines)
    site.reader.substitutions["CLUSTER_ID"] = json.loads(site.admin("status --json"))["cluster_id"]
    site.reader.follow("Back up and prune", 0)
    roll_out(site)
    assert {site.kubelet.pods[name].variables["AWS_ACCESS_KEY_ID"] for name in NODES} == {"backup"}

    backup = re.search(UUID, site.reader.follow("Back up and prune", 1))[0]
    (job,) = [pod for name, pod in site.kubelet.pods.items() if name.startswith("first-prune-")]
    report = job.log.read_text()
    assert "from the last 30 days; the newest 7" in report and re.search(r"\nneeded: [1-9]", report), report
    assert "\ndeleted: 0 objects" in report, report

    site.cql("TRUNCATE app.notes")
    site.admin(f"rewind table app.notes --backup {backup} --yes")
    site.check_rows()


def lost_volume_is_replaced(site):
    site.crash("trefoil-2")
    site.until_ready(["trefoil-1", "trefoil-3"])
    site.kubelet.pods["trefoil-2"].host.run("rm -r /var/lib/trefoil/data")
    site.release()
    site.until_logged("trefoil-2", "its data directory is empty")

    with site.writing():
        site.reader.follow("A volume is lost", 0)
        site.until_ready()
        assert not site.evict("trefoil-1")
        site.reader.follow("A volume is lost", 1, varies=[r"\w+(?=\.svc)"])
        site.reader.follow("A volume is lost", 2)
    site.check_rows()
    site.admin("verify app.notes")


def cluster_returns_after_all_pods_stop(site):
    """Two pods suffice, of which one has joined and no longer has a token. Alone, a pod leaves the clients' Service."""
    site.crash(*NODES)
    site.reader.run(f"kubectl delete pods {' '.join(NODES)}")
    site.until_ready([])

    site.kubelet.held -= {"trefoil-2", "trefoil-3"}
    site.until_ready(["trefoil-2", "trefoil-3"])
    site.check_rows("QUORUM")

    site.crash("trefoil-3")
    site.until_ready([])
    assert not site.evict("trefoil-2")

    site.release()
    site.until_ready()
    site.check_rows()

    site.reader.run(f"kubectl delete pods {' '.join(NODES)}")
    site.until_ready()
    site.check_rows()


def cql_names_the_present_addresses(site):
    site.admin("role create app")
    site.admin("role password app <<<only-for-this-test")
    queries = "SELECT rpc_address FROM system.local; SELECT rpc_address FROM system.peers"
    cqlsh = f"{sys.executable} -m cqlshlib --ssl -u app -p only-for-this-test -e '{queries}' trefoil-client"
    variables = {"SSL_CERTFILE": f"{site.reader.directory}/certs/ca/ca.crt", "PYTHONPATH": os.environ["PYTHONPATH"]}

    def addresses():
        return set(re.findall(r"192\.0\.2\.\d+", site.application.run(cqlsh, variables)))

    until("cqlsh sees all pods", lambda: addresses() == {site.kubelet.pods[name].host.address for name in NODES})


# The steps of a scenario share one cluster. The released manifest also runs the present programs.
SCENARIOS = {
    "released": [
        earlier_manifests_differ_in_no_immutable_field,
        released_rolling_update_breaks_quorum,
        upgrade_keeps_serving,
    ],
    "present": [
        cluster_forms,
        rollout_waits_for_an_unready_pod,
        second_eviction_is_refused,
        bad_setting_stops_at_the_first_pod,
        backups_restore_and_are_pruned,
        lost_volume_is_replaced,
        cluster_returns_after_all_pods_stop,
        cql_names_the_present_addresses,
    ],
    "chart": chart.STEPS,
}


def run(name, kubelet, page):
    with Reader(page, kubelet.binaries) as reader:
        site = Installation(name, kubelet, reader)
        for step in SCENARIOS[name]:
            print(f"== {step.__name__.replace('_', ' ')}", flush=True)
            step(site)

        assert not reader.mismatches, "\n".join(reader.mismatches)
        site.remove()


def end_on_failure(failure):
    """A failure of the kubelet must not look like a pod that never starts."""
    traceback.print_exception(failure.exc_value)
    os.kill(os.getpid(), signal.SIGTERM)


def main():
    options = {"only": "", "binaries": BINARIES}
    for key, _, value in (argument.partition("=") for argument in sys.argv[1:]):
        if key not in options or (key == "only" and value not in SCENARIOS):
            sys.exit(f"cannot use {key}={value}\n\n{__doc__}")
        options[key] = value

    install()
    isolate()
    ip("link set lo up")
    # Otherwise the bridge's MAC address would change as pods come and go.
    ip("link set switch address 02:00:00:00:00:01")
    ip(f"address add {GATEWAY}/24 dev switch")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    threading.excepthook = end_on_failure

    pages = {name: read_commands((ROOT / f"docs/{name}.md").read_text()) for name in ("kubernetes", "helm")}
    with tempfile.TemporaryDirectory(prefix="kubernetes-", ignore_cleanup_errors=True) as directory:
        api = ControlPlane(Path(directory) / "control-plane")
        kubelet = Kubelet(api, Path(directory), Path(options["binaries"]).resolve())
        try:
            for name in [options["only"]] if options["only"] else SCENARIOS:
                run(name, kubelet, pages["helm" if name == "chart" else "kubernetes"])
        except BaseException:
            for name, pod in list(kubelet.pods.items()):
                print(f"---- log of {name}", *pod.log.read_text().splitlines()[-12:], sep="\n")
            raise
        finally:
            # The kubelet's threads end by failing to reach the API server.
            threading.excepthook = lambda _: None
            for process in filter(None, [*api.processes.values(), *(pod.process for pod in kubelet.pods.values())]):
                process.kill()
                process.wait()

    skipped = [command.text for page in pages.values() for command in page if not command.has_run]
    assert options["only"] or not skipped, f"these commands have not run: {skipped}"
    print("all checks passed")


if __name__ == "__main__":
    main()
