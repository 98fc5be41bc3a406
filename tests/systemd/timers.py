"""The steps for the prune and mirror timers, which fire on their packaged schedules when the guest's clock is set.

`trefoild dev` serves both buckets inside the guest, so that they share its clock.
"""

import json

JOBS = ["trefoil-prune", "trefoil-mirror"]
TIMERS = [f"{job}.timer" for job in JOBS]

DEV_ENDPOINT = "127.0.0.1:9600"
S3_ENDPOINT = "http://127.0.0.1:9609"
OBJECTS = "/srv/dev/s3"

# The buckets that the sample files name.
SOURCE = "example-backups"
COPY = "example-copy"

CREDENTIALS = "AWS_ACCESS_KEY_ID=trefoil\nAWS_SECRET_ACCESS_KEY=trefoil-dev\n"
BACKUP_SETTINGS = f"""[backup]
endpoint = "{S3_ENDPOINT}"
path_style = true
region = "eu-west-1"
bucket = "{SOURCE}"
prefix = "trefoil"
every_h = 0
drill_every_h = 0
keep_count = 1
"""

# What the operator does in `sudoedit`.
EDITOR = f"""#!/bin/bash
sed -i -e "s/=ID$/=$(cat /root/cluster-id)/" \\
    -e 's,--to-profile,--to-endpoint {S3_ENDPOINT} --to-path-style &,' \\
    -e '$a TREFOIL_BACKUP_ENDPOINT={S3_ENDPOINT}' -e '$a TREFOIL_BACKUP_PATH_STYLE=true' "$@"
"""


def serve_buckets(machine):
    machine.run("systemd-run --unit buckets trefoild dev --dir /srv/dev --zones 1 --vnodes 16 --port 9600 --json")
    machine.wait_for_log("buckets", '"endpoints"')
    machine.run(f"mkdir {OBJECTS}/{SOURCE} {OBJECTS}/{COPY}")


def in_bucket(machine, bucket, command):
    location = f"--bucket {bucket} --prefix trefoil --s3-endpoint {S3_ENDPOINT} --path-style"
    return machine.run(f"set -a\n{CREDENTIALS}trefoil backup {command} {location} --cluster $(cat cluster-id)")


def backups(machine, bucket):
    """The IDs of a bucket's backups, by name."""
    listed = map(json.loads, in_bucket(machine, bucket, "list --json").splitlines())
    return {backup["name"]: backup["id"] for backup in listed}


def objects(machine, bucket):
    return set(machine.run(f"find {OBJECTS}/{bucket} -type f -not -path '*/maintenance/*'").split())


def enable(machine):
    for job in JOBS:
        machine.run(f"systemctl start {job}")
        machine.wait_for_log(job, "ConditionPathExists")

    machine.trefoil("backup create --name old --wait")
    machine.wait(f"ls {OBJECTS}/{SOURCE}/trefoil/*/maintenance/settings")
    machine.run(f"basename {OBJECTS}/{SOURCE}/trefoil/*/ >cluster-id")
    machine.write("prune.credentials", f"[default]\n{CREDENTIALS.lower()}")
    machine.write("mirror.credentials", f"[default]\n{CREDENTIALS.lower()}[vault]\n{CREDENTIALS.lower()}")
    machine.write("editor", EDITOR)
    machine.follow("Timers for prune and mirror", before="chmod +x editor; export EDITOR=/root/editor")

    assert backups(machine, COPY).keys() == {"old"}
    for timer in TIMERS:
        machine.expect(timer, ActiveState="active", UnitFileState="enabled")
    machine.run("for file in /etc/trefoil/{prune,mirror}.credentials; do sudo -u trefoil test ! -r $file; done")

    # The copy is written with the profile `vault`, and a failure fails the unit.
    machine.run("sed -i '$s/$/-mistyped/' /etc/trefoil/mirror.credentials")
    assert machine.attempt("systemctl start trefoil-mirror")[0] == 1
    machine.wait_for_log("trefoil-mirror", "SignatureDoesNotMatch")
    machine.run("cp mirror.credentials /etc/trefoil/ && systemctl reset-failed trefoil-mirror")


def let_days_pass(machine, days):
    """Sets the clock to a time of day at which no timer is due, and waits for the runs that were missed."""
    started = "ExecMainStartTimestampMonotonic"
    before = {job: machine.properties(job)[started] for job in JOBS}
    machine.run(f"date --set '{days} days 06:00'")

    for job in JOBS:
        machine.wait(f"[ $(systemctl show {job} --value --property {started}) != {before[job]} ]")
        machine.wait_until(f"{job}.timer", "SubState", "waiting")
        machine.expect(job, ActiveState="inactive", Result="success")


def fire(machine):
    # systemd draws a new random delay whenever the clock is set, so no jump can skip it.
    machine.run("mkdir -p /run/systemd/system/trefoil-.timer.d")
    machine.write("/run/systemd/system/trefoil-.timer.d/at-once.conf", "[Timer]\nRandomizedDelaySec=0\n")
    machine.run("systemctl daemon-reload")

    machine.trefoil("backup create --name new --wait")
    machine.run("systemctl stop trefoil")
    # Days pass without a node, which would fail the mirror.
    machine.run("echo TREFOIL_MIRROR_MAX_AGE_H=0 >>/etc/trefoil/mirror.env")
    taken = backups(machine, SOURCE)
    stored = objects(machine, SOURCE)
    assert taken.keys() == {"old", "new"}

    let_days_pass(machine, 3)
    assert backups(machine, SOURCE) == backups(machine, COPY) == taken

    # The old backup expires, and a later run deletes its objects.
    let_days_pass(machine, 30)
    assert backups(machine, SOURCE).keys() == {"new"}
    stored &= objects(machine, SOURCE)
    let_days_pass(machine, 2)
    assert stored - objects(machine, SOURCE), "prune has deleted nothing"

    assert backups(machine, COPY) == taken
    in_bucket(machine, SOURCE, f"verify {taken['new']}")
    in_bucket(machine, COPY, f"verify {taken['old']}")
    for job in JOBS:
        assert machine.run(f"journalctl --quiet --identifier {job}"), f"{job} logs under another name"
