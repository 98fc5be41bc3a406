#!/usr/bin/env bash
# Real Cassandra, cqlsh and DSBulk for the soaks `cassandra` and `cql-differential`. All traffic is on loopback.
#
#   tools.sh install                         download them into $CASSANDRA_TOOLS (default: target/cassandra)
#   tools.sh serve DIR                       run one node in the foreground, with its files in DIR
#   tools.sh wait DIR                        wait until that node accepts clients
#   tools.sh cqlsh ARGUMENT...               run cqlsh against it
#   tools.sh TOOL-unload KEYSPACE TABLE FILE write a table to a file; TOOL is cqlsh or dsbulk
#   tools.sh TOOL-load KEYSPACE TABLE FILE   read an export of Trefoil into a table
set -euo pipefail

ADDRESS=127.0.1.1
tools=${CASSANDRA_TOOLS:-$(cd "$(dirname "$0")/../.." && pwd)/target/cassandra}
java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC)

install() {
    [ ! -e "$tools/installed" ] || return 0
    mkdir -p "$tools"
    cd "$tools"
    echo '<project><modelVersion>4.0.0</modelVersion>
        <groupId>test</groupId><artifactId>test</artifactId><version>0</version>
        <dependencies><dependency>
            <groupId>org.apache.cassandra</groupId><artifactId>cassandra-all</artifactId><version>5.0.9</version>
        </dependency></dependencies></project>' >pom.xml
    mvn --quiet --batch-mode dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory=server
    mvn --quiet --batch-mode dependency:copy -Dartifact=com.datastax.oss:dsbulk-distribution:1.11.0 -DoutputDirectory=.
    python3 -m venv python
    python/bin/pip install --quiet 'cqlsh==6.2.2'
    touch installed
}

serve() {
    local package opens=()
    cd "$1"
    mkdir triggers
    cat >cassandra.yaml <<YAML
listen_address: $ADDRESS
rpc_address: $ADDRESS
seed_provider: [{class_name: org.apache.cassandra.locator.SimpleSeedProvider, parameters: [{seeds: $ADDRESS}]}]
endpoint_snitch: SimpleSnitch
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
num_tokens: 1
prepared_statements_cache_size: 200MiB
commitlog_sync: periodic
commitlog_sync_period: 10s
YAML
    echo '<configuration><appender name="log" class="ch.qos.logback.core.ConsoleAppender">
        <encoder><pattern>%level %message%n</pattern></encoder></appender>
        <root level="INFO"><appender-ref ref="log"/></root></configuration>' >logback.xml
    for package in java.{io,lang,lang.reflect,math,net,nio,util,util.concurrent,util.concurrent.atomic} \
        jdk.internal.{misc,ref} sun.nio.ch; do
        opens+=("--add-opens=java.base/$package=ALL-UNNAMED")
    done
    echo $$ >pid
    exec "${java[@]}" -Xmx768m "${opens[@]}" -javaagent:"$(echo "$tools"/server/jamm-*.jar)" \
        -classpath ".:$tools/server/*" -Dcassandra-foreground=yes -Dcassandra.storagedir=. \
        -Dcassandra.skip_wait_for_gossip_to_settle=0 -Dcassandra.test.flush_local_schema_changes=false \
        org.apache.cassandra.service.CassandraDaemon >log 2>&1
}

await() {
    until grep -qs 'Starting listening for CQL clients' "$1/log"; do
        if [ -s "$1/pid" ] && ! grep -qas . "/proc/$(cat "$1/pid")/cmdline"; then
            tail -n 30 "$1/log" >&2
            exit 1
        fi
        sleep 1
    done
}

# The tools write histories and logs to the home directory and the working directory.
in_scratch() {
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    cd "$scratch"
}

cqlsh() {
    HOME=$scratch "$tools/python/bin/cqlsh" --request-timeout 120 "$ADDRESS" "$@"
}

dsbulk() {
    "${java[@]}" -jar "$tools"/dsbulk-distribution-*.jar "$@" -h "$ADDRESS" --monitoring.jmx false
}

case ${1:-} in
install) install ;;
serve) serve "$2" ;;
wait) await "$2" ;;
cqlsh)
    in_scratch
    cqlsh "${@:2}"
    ;;
cqlsh-unload)
    in_scratch
    cqlsh -e "COPY $2.$3 TO '$4' WITH NULL = 'NULL' AND FLOATPRECISION = 17 AND DOUBLEPRECISION = 17"
    ;;
cqlsh-load)
    in_scratch
    # COPY FROM cannot bind a duration.
    prepared=$([ "$3" = spans ] && echo false || echo true)
    # It also expects one row per line. After writing rows with line breaks it waits for more, and times out.
    cqlsh -e "COPY $2.$3 FROM '$4' WITH NULL = 'NULL' AND HEADER = true AND PREPAREDSTATEMENTS = $prepared
        AND CHILDTIMEOUT = 20" 2>errors || grep 'No records inserted in' errors || { cat errors >&2 && exit 1; }
    ;;
dsbulk-unload)
    in_scratch
    dsbulk unload -k "$2" -t "$3" -url out -maxConcurrentFiles 1
    cp out/*.csv "$4"
    ;;
dsbulk-load)
    in_scratch
    dsbulk load -k "$2" -t "$3" -url "$4"
    ;;
*)
    echo "unknown command; see the top of $0" >&2
    exit 2
    ;;
esac
