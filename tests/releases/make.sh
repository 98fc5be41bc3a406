#!/usr/bin/env bash
# Writes the fixture of a release: make.sh DIRECTORY_OF_ITS_BINARIES NAME
#
# NAME.tar.gz holds the directory of a `trefoild dev` cluster that was killed (SSTables, unflushed commit logs, hints for
# node 3, a snapshot, and a bucket with a backup and archived logs), and the rows that the release itself returned:
# `expected/backup` at the backup's cut, `expected/latest` at the end of the archive, `expected/live` before the kill.
# A release with cluster level 2 also gets a role and a table with an index and stored options; see `expected/level-2`.
# One with CQL gets conditional writes, logged batches, more types and a quota; see `expected/cql`.
# One with level 3 gets a view, a SASI index, a rewound table, an undone TRUNCATE and a live setting; see
# `expected/level-3`.
# One with level 4 gets a vector index, zstd files, an imported password hash, and a change stream with a cursor for each
# view and the events after it; see `expected/level-4`.
# One with level 5 gets a rolled-back disk, a note in a change log, counter claims, a revert, a partition rewind, a
# TRUNCATE that is not undone, an incremental audit and log summaries; see `expected/level-5`. It has 16 vnodes to stay
# small, and its node 3 is stopped cleanly, which in 0.1.2 leaves the file `counters`.
# One with level 6 gets SSTables with a dictionary, a revert of one column, a ring target, a standing token, and the
# proofs and changed rows of an incremental audit; see `expected/level-6`.
# tests/cluster/releases.rs opens every fixture in this directory.
# A committed fixture is never written again.
set -euo pipefail
PATH=$(realpath "$1"):$PATH
fixture=$(realpath "$(dirname "$0")")/$2.tar.gz
[ ! -e "$fixture" ] || { echo "$fixture exists" >&2; exit 1; }
export AWS_EC2_METADATA_DISABLED=true TREFOIL_ENDPOINT=http://127.0.0.1:11440
work=$(mktemp -d)
cd "$work"

start() {
    : >dev.log
    trefoild dev --dir cluster --port 11440 "${shape[@]}" "$@" >dev.log 2>&1 &
    dev=$!
    until grep -q '^ready' dev.log; do kill -0 "$dev"; sleep 0.2; done
}
stop() { kill "$dev" && wait "$dev"; }
chaos() { trefoil chaos "$@" --dir cluster; }
has_level_5() { trefoil revert --help >/dev/null 2>&1; }
pid_of() { grep -o 'pid [0-9]*' dev.log | sed -n "$1s/pid //p"; }
expect() {
    mkdir -p "expected/$1"
    for table in events users hits; do
        trefoil scan "app.$table" --consistency QUORUM >"expected/$1/$table.jsonl"
    done
}
# round NUMBER LEVEL: inserts, overwrites, and deletes a row, a range and a partition.
round() {
    local n=$1 level=(--consistency "$2") day seq
    for day in 1 2 3; do
        for seq in 1 2 3 4; do
            echo "{\"device\":\"d$((n + day))\",\"day\":$day,\"seq\":$seq,\"owner\":\"o$n\",\"value\":$n.$seq,\"note\":\"é $n\"}"
        done
    done >rows.jsonl
    trefoil import app.events rows.jsonl "${level[@]}"
    trefoil delete app.events "{\"device\":\"d$((n + 1))\",\"day\":1,\"seq\":2}" "${level[@]}"
    trefoil delete app.events "{\"device\":\"d$n\",\"day\":2}" "${level[@]}"
    trefoil put app.users "{\"id\":$n,\"born\":\"1969-07-2$n\",\"home\":{\"city\":\"c$n\",\"zip\":$n},\"tags\":[\"a\",\"t$n\"],\"scores\":[$n,1,$n],\"price\":\"$n.50\"}" "${level[@]}"
    trefoil put app.users "{\"id\":$((100 + n)),\"tags\":[\"expires in twenty years\"]}" --ttl 630720000 "${level[@]}"
    trefoil put app.users "{\"id\":$((200 + n)),\"tags\":[\"deleted in the next round\"]}" "${level[@]}"
    trefoil delete app.users "{\"id\":$((199 + n))}" "${level[@]}"
    trefoil increment app.hits '{"page":"home"}' "count=$n" "${level[@]}"
}

shape=()
if has_level_5; then
    shape=(--vnodes 16)
fi
start
trap 'kill "$dev" 2>/dev/null || true' EXIT
stop
sed -i -e 's/^closed_behind_s = .*/closed_behind_s = 5/' -e 's/^log_every_s = .*/log_every_s = 5/' \
    -e 's/^every_h = .*/every_h = 0/' -e 's/^kept_s = .*/kept_s = 31536000/' cluster/node-*/node.toml
export TREFOIL_SNAPSHOTS_BEFORE_DROP=false # The tests expect one snapshot.
start
cat >schema.cql <<'CQL'
CREATE KEYSPACE app;
CREATE TYPE app.address (city text, zip int);
CREATE TABLE app.events (device text, day int, seq int, owner text STATIC, value double, note text, dropped int,
    PRIMARY KEY (device, day, seq)) WITH CLUSTERING ORDER BY (day DESC, seq ASC);
CREATE TABLE app.users (id bigint PRIMARY KEY, born date, home frozen<address>, tags set<text>, scores list<int>, price decimal);
CREATE TABLE app.hits (page text PRIMARY KEY, count counter);
ALTER TABLE app.events DROP dropped;
CQL
trefoil schema apply schema.cql
if trefoil upgrade status >/dev/null 2>&1; then
    cat >level-2.cql <<'CQL'
CREATE TABLE app.history (k int PRIMARY KEY, v text) WITH timestamps = 'any' AND bloom_filter_fp_chance = 0.125;
CREATE INDEX history_by_v ON app.history (v);
CQL
    trefoil schema apply level-2.cql
    trefoil put app.history '{"k":1,"v":"indexed"}' --consistency ALL
    echo 'a password of the fixture' | trefoil role create reader --with-password
    trefoil role grant reader read --on app.history
    mkdir -p expected/level-2
    trefoil scan app.history --consistency ALL >expected/level-2/history.jsonl
    trefoil role list --json >expected/level-2/roles.json
fi
# statements NUMBER: leaves proposals and batch entries in the internal tables.
statements() {
    trefoil cql --help >/dev/null 2>&1 || return 0
    cat >statements.cql <<CQL
CREATE TABLE IF NOT EXISTS app.accounts (k int PRIMARY KEY, balance int, notes map<text, int>, at vector<float, 2>);
INSERT INTO app.accounts (k, balance) VALUES ($1, 10) IF NOT EXISTS;
UPDATE app.accounts SET balance = 20, notes['paid'] = $1 WHERE k = $1 IF balance = 10;
BEGIN BATCH INSERT INTO app.accounts (k, at) VALUES (1$1, [0.5, $1]) INSERT INTO app.accounts (k) VALUES (2$1) APPLY BATCH;
CQL
    trefoil cql -f statements.cql --consistency ALL
    trefoil limits set --table app.accounts --rate 5000
    mkdir -p expected/cql
    trefoil scan app.accounts --consistency ALL >expected/cql/accounts.jsonl
}
# Leaves two tables whose rows come from a rewind and from an undo.
recoveries() {
    local at event
    cat >level-3.cql <<'CQL'
CREATE TABLE app.people (k int, price decimal, name text, PRIMARY KEY (k, price));
CREATE MATERIALIZED VIEW app.by_name AS SELECT * FROM app.people
    WHERE name IS NOT NULL AND k IS NOT NULL AND price IS NOT NULL PRIMARY KEY (name, k, price);
CREATE CUSTOM INDEX ON app.people (name) USING 'org.apache.cassandra.index.sasi.SASIIndex';
CREATE TABLE app.notes (k int PRIMARY KEY, v text);
INSERT INTO app.people (k, price, name) VALUES (1, 1.5, 'ann');
INSERT INTO app.people (k, price, name) VALUES (2, 20, 'bob');
INSERT INTO app.notes (k, v) VALUES (1, 'before');
CQL
    trefoil cql -f level-3.cql --consistency ALL
    trefoil backup create --wait
    at=$(date +%s%6N)
    trefoil cql --consistency ALL "DELETE FROM app.people WHERE k = 1"
    trefoil cql --consistency ALL "TRUNCATE app.notes"
    trefoil put app.notes '{"k":2,"v":"after"}' --consistency ALL
    until trefoil rewind table app.people --at "$at" --yes; do sleep 1; done
    event=$(trefoil events --topic command | awk '/app.notes was truncated/ { print $NF }')
    trefoil undo "$event" --yes
    trefoil settings set log.slow_ms=777
    mkdir -p expected/level-3
    printf '%s\n' "SELECT * FROM app.notes;" "SELECT * FROM app.by_name WHERE name = 'ann';" \
        "SELECT * FROM app.people WHERE name LIKE 'b%';" >expected/level-3/queries.cql
    trefoil cql -f expected/level-3/queries.cql --json --consistency ALL >expected/level-3/answers.jsonl
}
has_level_4() { trefoil changes --help >/dev/null 2>&1; }
# Leaves a table with a vector index in zstd files, and saves a cursor of each view of its change stream.
level_4() {
    local view
    cat >level-4.cql <<'CQL'
CREATE TABLE app.places (k int PRIMARY KEY, at vector<float, 2>, note text)
    WITH changes_kept_s = 2592000 AND space_goal = 2 AND compression = {'class': 'ZstdCompressor'};
CREATE CUSTOM INDEX ON app.places (at) USING 'StorageAttachedIndex';
CREATE ROLE imported WITH HASHED PASSWORD = '$2a$06$If6bvum7DFjUnE9p2uDeDu0YHzrHM6tf.iqN8.yx.jNN1ILEf7h0i' AND LOGIN = true;
INSERT INTO app.places (k, at) VALUES (1, [1, 0]);
INSERT INTO app.places (k, at) VALUES (2, [0, 1]);
CQL
    trefoil cql -f level-4.cql --consistency ALL
    trefoil role list --json >expected/level-2/roles.json
    trefoil put app.places "{\"k\":3,\"at\":[1,1],\"note\":\"$(printf 'compressible %.0s' {1..40})\"}" --consistency ALL

    mkdir -p expected/level-4
    for view in rows mutations; do
        trefoil changes app.places --view "$view" --cursor "expected/level-4/$view.cursor" --until-caught-up >/dev/null
    done
    trefoil cql --consistency ALL "INSERT INTO app.places (k, at, note) VALUES (4, [1, 2], 'flushed')"
    trefoil cql --consistency ALL "DELETE FROM app.places WHERE k = 2"
    trefoil flush
    trefoil compaction run app.places

    echo "SELECT * FROM app.places ORDER BY at ANN OF [0, 1] LIMIT 2;" >expected/level-4/queries.cql
    trefoil cql -f expected/level-4/queries.cql --json --consistency ALL >expected/level-4/answers.jsonl
}
# Adds a change that node 3 misses, and records the events after each saved cursor.
expect_changes() {
    local view
    trefoil cql --consistency QUORUM "INSERT INTO app.places (k, note) VALUES (5, 'only in two commit logs')"
    for view in rows mutations; do
        cp "expected/level-4/$view.cursor" .
        trefoil changes app.places --view "$view" --cursor "$view.cursor" --until-caught-up >"expected/level-4/$view.txt"
    done
}
count_visits() {
    local node
    for node in 1 2 3; do
        trefoil increment app.visits '{"page":"home"}' count=1 --consistency ALL --coordinator "$node"
    done
}
read_repairs() { curl -fsS http://127.0.0.1:11462/metrics | sed -n 's/^trefoil_read_repair_mutations_total //p'; }
# Leaves a cursor that has to reread the row of a note, and a keyspace that has lost writes.
rollback() {
    local follow=(trefoil changes app.carts --until-caught-up --cursor)
    cat >level-5.cql <<'CQL'
CREATE TABLE app.carts (k int PRIMARY KEY, v text) WITH changes_kept_s = 2592000;
CREATE TABLE app.visits (page text PRIMARY KEY, count counter);
CREATE KEYSPACE single WITH replication = {'class': 'NetworkTopologyStrategy', 'local': 1};
CREATE TABLE single.t (k int PRIMARY KEY);
INSERT INTO app.carts (k, v) VALUES (1, 'never sent again');
CQL
    trefoil cql -f level-5.cql --consistency ALL
    count_visits
    stop
    start --chaos
    count_visits

    # A read repair leaves the note on node 2, unless that node fetches the write first.
    mkdir -p expected/level-5
    "${follow[@]}" expected/level-5/carts.cursor >/dev/null
    chaos cut-pair --node 1,2
    until [[ $(read_repairs) == [1-9]* ]]; do
        trefoil put app.carts '{"k":2,"v":"repaired"}' --consistency ONE --coordinator 1
        trefoil get app.carts '{"k":2}' --consistency ALL --coordinator 3
    done
    chaos heal
    "${follow[@]}" expected/level-5/carts.cursor >/dev/null

    chaos stop --node 3
    cp -a cluster/node-3/data older
    chaos heal
    count_visits
    trefoil repair start --keyspace app --mode reconcile --wait
    chaos kill --node 3
    rm -r cluster/node-3/data
    mv older cluster/node-3/data
    chaos heal
    until curl -fs 'http://127.0.0.1:11462/healthz?caught-up'; do sleep 0.2; done

    trefoil repair start --keyspace app --wait
    until [ -s expected/level-5/carts.txt ]; do
        cp expected/level-5/carts.cursor .
        "${follow[@]}" carts.cursor >expected/level-5/carts.txt
    done
    stop
    start
    count_visits
}
# Leaves a revert and a TRUNCATE that can be undone, and an incremental audit.
level_5() {
    local since through
    cat >level-5.cql <<'CQL'
CREATE TABLE app.orders (k int PRIMARY KEY, v text);
CREATE TABLE app.drafts (k int PRIMARY KEY, v text);
INSERT INTO app.orders (k, v) VALUES (1, 'reverted');
INSERT INTO app.orders (k, v) VALUES (2, 'rewound');
INSERT INTO app.drafts (k, v) VALUES (1, 'truncated');
CQL
    trefoil cql -f level-5.cql --consistency ALL
    trefoil backup create --wait
    trefoil scan app.drafts --consistency ALL >expected/level-5/truncated.jsonl
    trefoil cql --consistency ALL "TRUNCATE app.drafts"

    since=$(date +%s%6N)
    trefoil delete app.orders '{"k":1}' --consistency ALL
    through=$(date +%s%6N)
    trefoil put app.orders '{"k":2,"v":"discarded"}' --consistency ALL
    trefoil rewind partitions app.orders '{"k":2}' --at "$since" --yes
    trefoil scan app.orders --consistency ALL >expected/level-5/before-revert.jsonl
    trefoil revert app.orders --since "$since" --until "$through" --yes
    echo "$since $through" >expected/level-5/window

    trefoil repair start --keyspace app --incremental --wait
    trefoil repair list --json >expected/level-5/jobs.json
    printf '%s\n' "SELECT * FROM app.orders;" "SELECT * FROM app.drafts;" "SELECT * FROM app.carts;" \
        "SELECT * FROM app.visits;" >expected/level-5/queries.cql
    trefoil cql -f expected/level-5/queries.cql --json --consistency ALL >expected/level-5/answers.jsonl
}
has_level_6() { trefoil ring target --help >/dev/null 2>&1; }
# Leaves a table whose SSTables have a dictionary. With blocks of the usual size, that would take megabytes.
small_blocks() {
    local k node
    trefoil cql "CREATE TABLE app.texts (p int, k int, v text, PRIMARY KEY (p, k))"
    for k in {1..60}; do
        echo "{\"p\":0,\"k\":$k,\"v\":\"the same words, the same words\"}"
    done >rows.jsonl
    trefoil import app.texts rows.jsonl --consistency ALL
    trefoil flush
    stop
    TREFOIL_TINY_STORE_KIB=4096 start
    trefoil compaction run app.texts
    for node in 1 2 3; do
        until grep -qsaP '^TRFLSST1\x06' cluster/node-"$node"/data/store/data/*.sst; do sleep 0.2; done
    done
    sleep 1 # The file has been begun.
    stop
    start
}
# Leaves a revert of one column, a proof with one row that has changed since, and the metadata of level 6.
level_6() {
    local since through
    trefoil cql "CREATE TABLE app.pairs (k int PRIMARY KEY, v text, w text)"
    printf '{"k":%s,"v":"first","w":"first"}\n' 1 2 3 >rows.jsonl
    trefoil import app.pairs rows.jsonl --consistency ALL
    trefoil backup create --wait

    mkdir -p expected/level-6
    since=$(date +%s%6N)
    trefoil put app.pairs '{"k":1,"v":"reverted","w":"kept"}' --consistency ALL
    through=$(date +%s%6N)
    trefoil scan app.pairs --consistency ALL >expected/level-6/before-revert.jsonl
    trefoil revert app.pairs --since "$since" --until "$through" --only-columns v --yes
    echo "$since $through" >expected/level-6/window

    trefoil repair start --table app.pairs --wait
    trefoil put app.pairs '{"k":2,"w":"changed after the proof"}' --consistency ALL
    sed -i '/"k":2,/s/"w":"first"/"w":"changed after the proof"/' expected/level-6/before-revert.jsonl
    trefoil repair schedule --incremental off
    trefoil repair list --json >expected/level-6/jobs.json

    trefoil ring target --per-zone 1 --settle 7m
    trefoil ring target --json >expected/level-6/target.json
    trefoil token create --standing >/dev/null
    trefoil token list --json >expected/level-6/tokens.json
    printf '%s\n' "SELECT * FROM app.texts;" "SELECT * FROM app.pairs;" >expected/level-6/queries.cql
    trefoil cql -f expected/level-6/queries.cql --json --consistency ALL >expected/level-6/answers.jsonl
}
if has_level_6; then
    small_blocks
fi
if has_level_5; then
    rollback
    level_5
fi
statements 1
round 1 ALL
if trefoil undo --help >/dev/null 2>&1; then
    recoveries
fi
if has_level_4; then
    level_4
fi
if has_level_6; then
    level_6
fi
trefoil flush
statements 2
round 2 ALL
trefoil snapshot create released
expect backup
trefoil backup create --wait
round 3 ALL
expect latest
now=$(date +%s%6N)
until trefoil restore plan --table app.users --as probe --at "$now" >/dev/null 2>&1; do sleep 1; done
if has_level_5; then
    chaos stop --node 3
else
    kill -9 "$(pid_of 3)"
fi
# Nothing later may reach the archive, so the S3 is paused while the last round is written.
kill -STOP "$dev"
round 4 QUORUM
expect live
if has_level_4; then
    expect_changes
fi
until [ "$(trefoil status --json | grep -c '"hint_bytes":[1-9]')" = 1 ]; do sleep 0.2; done
sleep 2 # Hints are synced in the background.
kill -9 "$(pid_of 1)" "$(pid_of 2)" "$dev"
date +%s%3N >expected/killed-at-ms
rm -f cluster/node-*/node.log cluster/chaos-control.json
tar --create --owner=0 --group=0 --numeric-owner --sort=name cluster expected | gzip -9n >"$fixture"
rm -r "$work"
