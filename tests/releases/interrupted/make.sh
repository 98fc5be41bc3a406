#!/usr/bin/env bash
# Writes a fixture of an old cluster that was killed in the middle of its work: make.sh BINARIES_OF_0.1.3 NAME
#
# Release 0.1.3 is the last that runs at every level. Both fixtures hold the directory of a `trefoild dev` cluster with
# 16 vnodes, and the rows of each table in `expected`.
#   restore  Level 1. Node 3 has missed the table app.late, and the restore of app.restored waits for it. The keyspace
#            `unapplied` is in the metadata logs of nodes 1 and 2, but in no state.
#   move     Level 2. A plan is moving vnodes to the spare, node 4, which is no voter.
# tests/cluster/releases/full_stop.rs opens them. A committed fixture is never written again.
set -euo pipefail
PATH=$(realpath "$1"):$PATH
fixture=$(realpath "$(dirname "$0")")/$2.tar.gz
[ ! -e "$fixture" ] || { echo "$fixture exists" >&2; exit 1; }
export AWS_EC2_METADATA_DISABLED=true TREFOIL_ENDPOINT=http://127.0.0.1:11440
work=$(mktemp -d)
cd "$work"
mkdir expected

# start LEVEL OPTION...
start() {
    : >dev.log
    TREFOIL_FOUNDING_LEVEL=$1 trefoild dev --dir cluster --port 11440 --vnodes 16 "${@:2}" >dev.log 2>&1 &
    dev=$!
    trap 'kill "$dev" 2>/dev/null || true' EXIT
    until grep -q '^ready' dev.log; do kill -0 "$dev"; sleep 0.2; done
    apply 'CREATE KEYSPACE app;'
}
apply() {
    echo "$1" >schema.cql
    trefoil schema apply schema.cql
}
pid_of() { grep -o 'pid [0-9]*' dev.log | sed -n "$1s/pid //p"; }
# fill TABLE
fill() {
    apply "CREATE TABLE app.$1 (k int PRIMARY KEY, v text);"
    printf '{"k":%s,"v":"'"$1"'"}\n' {1..100} >rows.jsonl
    trefoil import "app.$1" rows.jsonl --consistency QUORUM
    trefoil scan "app.$1" --consistency QUORUM >"expected/$1.jsonl"
}

restore() {
    local backup node
    TREFOIL_REPLICATION_CLOSED_BEHIND_S=5 start 1
    fill kv
    backup=$(trefoil backup create --wait --json | tail -1 | grep -oP '"backup":"\K[^"]+')

    kill -9 "$(pid_of 3)"
    until { trefoil status || true; } | grep -E '^ +3 .* down\b'; do sleep 0.2; done
    until apply 'CREATE KEYSPACE IF NOT EXISTS app;'; do sleep 0.2; done
    fill late
    trefoil restore run --table app.kv --as restored --backup "$backup" --yes --no-wait
    cp expected/kv.jsonl expected/restored.jsonl
    sleep 5 # Nodes 1 and 2 load the table, and hints are synced.
    trefoil restore status

    # A node that is killed between appending an entry and applying it leaves these files.
    for node in 1 2; do cp "cluster/node-$node/data/metadata/state" "state-$node"; done
    apply 'CREATE KEYSPACE unapplied;'
    kill -9 "$(pid_of 1)" "$(pid_of 2)" "$dev"
    sleep 1
    for node in 1 2; do cp "state-$node" "cluster/node-$node/data/metadata/state"; done
}

move() {
    start 2 --spares 1
    fill kv
    trefoil flush
    trefoil ring apply --add 4 --no-backup --yes
    sleep 0.5
    kill -STOP "$(pid_of 4)"
    trefoil ring status
    kill -9 "$(pid_of 1)" "$(pid_of 2)" "$(pid_of 3)" "$(pid_of 4)" "$dev"
    sleep 1
}

"$2"
rm -f cluster/node-*/node.log cluster/chaos-control.json
tar --create --owner=0 --group=0 --numeric-owner --sort=name cluster expected | gzip -9n >"$fixture"
rm -r "$work"
