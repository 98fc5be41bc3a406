# shellcheck shell=bash
# The long runs, and their parameters.

# name | arguments of cargo test, or a Python script | keys with their defaults (empty: optional)
#      | description | keys that shorten it for the nightly run, or - if it only measures or repeats a test
# Tests read the keys through tests/soak/mod.rs.
SOAKS='
world           | --test world random_histories             | seconds=7200 seeds= first=1 threads=2 seed= only= on= off= meet= all= shrink= steer= reach= trace= keep= real= binaries= profile=soak
                | the whole product on virtual time; tests/world/runner/options.rs explains the keys | seconds=1800 steer=true
world-month     | --test world random_histories             | days=30 seeds=2 first=1 threads=2 seed= only= on= off= shrink= trace= keep= binaries= profile=soak
                | the world through so many days of resizes and deaths, with no command but the target | seeds=1
world-real      | tests/python/other_s3.py                  | real=true seeds=20 first=1 threads=2 seed= on=CqlDriver,Backups off= trace= keep=
                | the same histories in real time, with TLS, roles, a CQL driver and moto as the S3 server | seeds=4
simulation      | --test simulation seeds                   | seeds=10000 first=1 seconds= threads= seed= trace=80 all= backdated= regions= profile=soak
                | simulated clusters, until the seeds or the seconds run out | first=1001 seeds=150 profile=dev
moves           | --test simulation changing_ring           | seeds=10000 first=1 seconds= threads= seed= trace=80 all= regions= profile=soak
                | the same with plans, aborts and replacements of dead nodes | first=1001 seeds=100 profile=dev
conditional     | --test simulation conditional_writes      | seeds=2500 first=1 seconds= threads= seed= trace=80 all= profile=soak
                | the same with conditional writes and logged batches; eight histories per seed must be linearizable | first=1001 seeds=80 profile=dev
restores        | --test simulation backups_and_restores    | seeds=2000 first=1 seconds= threads= seed= trace=80 all= profile=soak
                | the same with backups, which are restored into clusters of other shapes | first=1001 seeds=80 profile=dev
divergence      | --test simulation random_damage           | seeds=2000 first=1 seed= profile=soak
                | audits of replicas that silently lose writes | first=1001 seeds=200 profile=dev
model           | --test model                              | steps=1000000 first=1 seed= profile=soak
                | the store against a naive model | first=1001 steps=100000 profile=dev
received        | --test received random_histories          | seeds=10000 first=1 seed= profile=soak
                | received sets against an oracle | first=1001 seeds=1000 profile=dev
cql-fuzz        | --test cql fuzz::mutated                  | seconds=600 seeds=1000000000 first=1 seed= profile=soak
                | mutated CQL statements and frames never cause a panic | first=10001 seconds=60 profile=dev
faults          | --test crash faults::                     | exhaustive=true
                | fail every file system call in turn, and lose power at each |
damage          | --test crash --lib damage::               | exhaustive=true
                | corrupt every byte of every store file and backup object |
chaos-full-disk | --test cluster disk_full::chaos_ -- --ignored | faults=1000 seed=1
                | kills, pauses, partitions, and slow and full disks under load; needs a mount namespace | faults=30
half-working    | tests/half_working/soak.py                | faults=all victims=leader,follower seconds=25 jobs=2 binaries= keep=
                | partial faults of links, disks and processes under a ledger without retries; needs root and namespaces | victims=leader seconds=15
kill-all        | --test cluster survive_kills_of_all_nodes | rounds=2000
                | kill -9 of all nodes at once, about 2 s a round | -
kill-serial     | --test cluster _under_kills               | faults=400
                | linearizable conditional writes with rising timestamps under kill -9 | faults=20
in-process      | --test cluster whole_nodes_               | seeds=40 first=1 seed=
                | whole nodes in one process, with bad links and power losses, about 30 s a seed | -
backup-steps    | --test cluster steps::                    | exhaustive=true
                | kill each node at each step of a backup and of a restore |
bucket          | --test cluster bucket_size::              | mib=1430
                | the size of the bucket after mib of random values were loaded and backed up | -
accidents       | --test cluster _at_each_step -- --test-threads=1 | exhaustive=true victim=
                | kill each node, or only the victim, at each step of the rewinds and undos, under a CQL application | victim=1
accidents-moto  | tests/python/other_s3.py                  | exhaustive=true victim=
                | the same with moto as the S3 server | -
zone            | --test cluster zone::                     | requests=100000 rate=600 strict=true file=
                | lose a zone under an open-loop load of rate requests a second | requests=10000 rate=200
memory          | --test cluster overload::memory:: -- --test-threads=1 | requests=128
                | each kind of expensive request, so many on each of 16 connections, under a memory cap |
process-memory  | --test cluster overload::process_memory:: -- --test-threads=1 | seconds=120
                | large rows for so many seconds of writes and of reads, within 1.25 times the memory budget | -
regions-latency | --test cluster regions::latency:: -- --ignored | rate=1000 seconds=30 rows=100000 vnodes=1024
                | LOCAL_QUORUM p50 and p99 in one region, in two, and during audits; use profile=release | -
regions-traffic | --test cluster regions::traffic::         | writes=50000 vnodes=1024
                | bytes between two regions per write, while connected and after a cut | -
flights         | --test cluster flights::                  | file=
                | back up and restore a CSV file of flights, by default the sample | -
catch-up        | --test cluster regions::catch_up::        | mib=20 vnodes=1024
                | seconds and WAN bytes of a region that catches up from logs, by fills and by a rebuild | -
streaming       | --test cluster streaming::speed_          | mib=1024 value_bytes=4096 vnodes=1024
                | MiB/s of unthrottled moves and rebuilds against a bulk gRPC echo; use profile=release | -
streaming-faults | --test streaming                         | seeds=1000 first=1 seed=
                | copies of random data between real stores, and every fault during one | first=1001 seeds=50
object          | --test cluster recipes::objects::a_large_ | mib=1024
                | upload and download one object while nodes are killed: SHA-256 and the memory of the client | -
wide            | --test cluster wide::                     | rows=1000000
                | memory use with one very large partition | rows=200000
queue           | --test cluster tombstones::a_queue_       | full=true
                | a partition with 101,000 tombstones becomes readable after gc_grace_seconds is lowered to 60 |
size            | --test size --test cluster -- --include-ignored --test-threads=1 store_costs:: year:: size::node_costs:: size::backup_costs:: size::bucket_costs:: | files=16000 tables=1000 days=365 backup_files=1000
                | each cost at a tenth of these counts and at all of them; disk use of endless workloads over the days | files=4000 tables=200 days=120 backup_files=200
real-size       | --test cluster size::real_size::          | rows=200000000 memory_mib=512
                | one node loads, compacts, restarts and reads rows within its memory budget; use profile=release | -
instant         | --test cluster size::instant:: -- --ignored | mib=5000 link_mib_per_s=100
                | first read, read latency and rate of restores from a slow bucket, at mib and a tenth; use profile=release | -
repair          | --test cluster regions::repair::equal_ | rows=1000000 differences=1000 value_bytes=100
                | repair jobs in two regions: WAN bytes for equal data, healing of planted differences, and verify | -
runbooks        | --test cluster -- --ignored topology::repl topology::zones | pause_ms=
                | replace nodes, change copies 1 to 3 to 2 and zones, reverse a plan, all under load |
manual          | tests/manual/soak.py                      | pages= binaries=
                | the commands of the runbooks on real processes, whose output must be what the pages show |
ring-backups    | --test cluster -- --ignored topology::backups topology::region outlast_a_forced | mib=24 pause_ms=100
                | restores within moves and across a forced recovery; a region that is loaded from mib of backup, and removed |
resize          | --test cluster topology::resize:: | cycles=2 mib=256 vnodes=256 requests=20000 pause_ms=1 binaries=
                | 3 to 6 to 3 nodes under load, with mib per node: bytes moved, disk use, p99; binaries=DIR adds a release as client | -
move-kills      | --test cluster holders::vnodes_leave_ | rounds=2 phases=3 rollback=false strict=true
                | 3 to 6 to 3 nodes under load, with source, learner and leader killed in each phase; disk use | rounds=1
upgrade         | --test cluster upgrade_soak:: -- --ignored | releases=target/releases requests=1000 pause_ms=
                | roll to and from 0.1.3 under load, and migrate each older release after a full stop; builds those that are not in releases/COMMIT | requests=200
cassandra       | --test cluster real_cassandra -- --ignored | write=false
                | move every type from real Cassandra and back, with cqlsh and DSBulk; write=true renews their files |
cql-differential | tests/python/cql_differential.py         | seeds=150 first=101 statements=700 seed= nodes=1 show=10
                | random CQL to real Cassandra and to Trefoil, whose answers must agree; needs Java and Maven | seeds=10
migration       | tests/migration/soak.py                   | rows=2000 seed=1 cassandra=5.0 binaries= measure=
                | move from real Cassandra under dual writes and kills, then correct 100 planted differences; needs Java and Maven | rows=500
migration-page  | tests/migration/page.py                   | binaries=
                | every command of docs/migration.md, and the output that it shows; needs Java and Maven |
migration-cases | tests/migration/cases.py                  | only= binaries=
                | move rows, schemas and roles that are hard to copy from real Cassandra; needs Java and Maven |
migration-aftermath | tests/migration/aftermath.py          | seed=1 ttl=180 binaries=
                | move from three Cassandra nodes; after more writes, only guessed rows differ; needs Java and Maven |
temporal        | tests/temporal/soak.py                    | kills=3 workflows=50 concurrency=8
                | Temporal completes workflows while each node is killed in turn; needs Go, and builds Temporal | kills=1 workflows=10
zipkin          | tests/zipkin/soak.py                      | traces=40
                | Zipkin finds traces by annotation, tag and duration; needs Java and Maven |
kafka           | tests/kafka/soak.py                       | rounds=3 seed=1 rows=200000 only= binaries=
                | topics equal their tables after kills, Flink and Connect read them, rows a second; needs Java and Maven | rounds=1 rows=20000
kubernetes      | tests/kubernetes/soak.py                  | only= binaries=
                | the manifest and the chart under a real control plane: rollouts, resizes, a lost volume; needs root and micromamba |
langchain       | tests/langchain/soak.py                   | texts=2000
                | the Cassandra vector store of LangChain returns the nearest texts; installs it with pip | texts=300
spark           | tests/spark/soak.py                       | rows=20000
                | Spark writes and reads tables, and reads the export of a backup; needs Java and Maven | rows=2000
spring          | tests/spring/soak.py                      | customers=2000
                | Spring Data creates a schema and uses its repositories; needs Java and Maven | customers=200
client-cpu      | tests/clients/cpu.py                      | clients=python,asyncio,go,rust requests=2000 rounds=3 binaries=
                | CPU time per request of each client beside the Cassandra driver of its language; needs Go | -
silent-address  | tests/clients/silent_address.py           | clients= rounds=3
                | no client fails while nodes move to new addresses and the old ones drop packets; needs root, Go and Node.js | rounds=1
systemd         | tests/systemd/soak.py                     | suite=trixie binaries=
                | install, start, upgrade and remove the package and fire its timers, in Debian under QEMU; needs root |
golden          | --test golden --test streaming --lib      | write=true
                | write the golden files that are missing; existing ones are never overwritten | -
'

# Prints SOAKS with one soak per line and no padding.
soak_table() {
    sed '/^$/d' <<<"$SOAKS" | paste -d ' ' - - | sed -E 's/ *\| */|/g'
}

list_soaks() {
    local name defaults description
    while IFS='|' read -r name _ defaults description _; do
        printf '%-16s %s\n%-16s   %s\n' "$name" "$description" "" "$defaults"
    done < <(soak_table)
    echo
    echo "Keys are shown with their defaults. seed=N replays one seed. Every soak also takes profile=dev (the default"
    echo "unless another is shown), profile=soak (optimized, with assertions and overflow checks) or profile=release."
}

# Gathers the rows that tests have printed through tests/size/report.rs into one table, also after a failure.
cost_table() {
    sed -n 's/^cost: //p' "$scratch/tests" | awk 'NR == 1 { print "== costs" } !(/^[^ ]|a tenth/ && seen[$0]++)'
}

logged_tests() {
    cargo test --workspace --locked --no-fail-fast "$@" 2>&1 | tee "$scratch/tests"
}

soak() {
    local name=$1 row arguments defaults pair key keys value pairs='' profile=dev
    shift
    row=$(soak_table | awk -F '|' -v name="$name" '$1 == name')
    [ -n "$row" ] || usage_error "unknown soak '$name'; list them with: .ci/run soak"
    IFS='|' read -r _ arguments defaults _ <<<"$row"
    for pair in $defaults; do
        case $pair in
        profile=*) profile=${pair#*=} ;;
        *=?*) pairs+=$pair$'\n' ;;
        esac
    done
    # A later pair overrides an earlier one.
    for pair in "$@"; do
        [[ $pair == ?*=?* ]] || usage_error "'$pair' is not key=value"
        key=${pair%%=*} value=${pair#*=}
        if [ "$key" = profile ]; then
            profile=$value
            continue
        fi
        [[ " $defaults" == *" $key="* ]] || usage_error "soak $name has no key '$key'; it takes: ${defaults% profile=*} profile=$profile"
        if [ "$key" = file ]; then
            [[ $value == /* ]] || value=$caller/$value
            [ -f "$value" ] || usage_error "no such file: $value"
        elif [[ $key == binaries || $name:$key == half-working:keep ]] && [[ $value != /* ]]; then
            value=$caller/$value
        fi
        pairs+=$key=$value$'\n'
    done
    if [[ $arguments == *.py ]]; then
        [ "$profile" = dev ] || usage_error "soak $name runs only with profile=dev"
        has_python || usage_error "soak $name needs Python 3.14 with pip"
        install_python_packages
        cargo build --locked
        mapfile -t keys < <(printf %s "$pairs")
        PYTHONPATH=$PWD/tests/python:$python_packages PYTHONDONTWRITEBYTECODE=1 exec python3 "$arguments" "${keys[@]}"
    fi
    # These suites also run the command line, which cargo does not build for the tests of another package.
    if [[ $arguments =~ --test\ (cluster|world) ]]; then
        cargo build --workspace --locked --profile "$profile" --bin trefoild --bin trefoil
    fi
    [[ $arguments == *" -- "* ]] || arguments+=" --"
    read -ra arguments <<<"$arguments"
    scratch=$(mktemp -d)
    trap 'cost_table; rm -rf "$scratch"' EXIT
    TREFOIL_SOAK=$pairs logged_tests --profile "$profile" "${arguments[@]}" --nocapture
    grep -aq '^test result: ok\. [1-9]' "$scratch/tests" ||
        usage_error "soak $name ran no test; check its filter in .ci/lib/soaks.sh"
}
