#!/usr/bin/env bash
# Real Cassandra, cqlsh and DSBulk for the soaks `cassandra`, `cql-differential` and `migration`, and for the benchmark.
# All traffic is on loopback. With CASSANDRA_SERIES=4.1, `install` and `serve` use that release. Cassandra 5 needs
# Java 17 and 4.1 needs Java 11. Unless /usr/lib/jvm has that JDK, micromamba installs it.
#
#   tools.sh install                         download them into $CASSANDRA_TOOLS (default: target/cassandra)
#   tools.sh jdk                             install only the JDK, and print its directory
#   tools.sh serve DIR [SETTING...]          run one node in the foreground, with its files in DIR and further lines of
#                                            cassandra.yaml
#   tools.sh serve-member DIR N [SETTING...] the same for node N of three, on 127.0.2.N; it can be started again
#   tools.sh serve-tuned DIR N PORT SYNC MIB the same for node N of a benchmark: on 127.0.1.N with CQL on PORT and peers
#                                            on PORT+1, commitlog_sync SYNC (periodic or batch), and MIB of heap
#   tools.sh serve-tuned ... REGION          the same in that datacenter; others reach it through a proxy on 127.0.3.N,
#                                            which the caller runs
#   tools.sh nodetool N PORT ARGUMENT...     run nodetool against that node, whose JMX is on 127.0.0.1 at PORT+1+N
#   tools.sh wait DIR                        wait until that node accepts clients
#   tools.sh cqlsh ARGUMENT...               run cqlsh against it
#   tools.sh dsbulk ARGUMENT...              run DSBulk against it, at its full speed
#   tools.sh TOOL-unload KEYSPACE TABLE FILE write a table to a file; TOOL is cqlsh or dsbulk
#   tools.sh TOOL-load KEYSPACE TABLE FILE   read an export of Trefoil into a table
set -euo pipefail

ADDRESS=127.0.1.1
root=$(cd "$(dirname "$0")/../.." && pwd)
tools=${CASSANDRA_TOOLS:-$root/target/cassandra}
java=("$tools/jdk/bin/java" -XX:TieredStopAtLevel=1 -XX:+UseSerialGC)
version=5.0.9
java_version=17
if [ "${CASSANDRA_SERIES:-}" = 4.1 ]; then
    version=4.1.10
    java_version=11
    tools+=/4.1
    java[0]=$tools/jdk/bin/java
fi
opens=()
for package in java.{io,lang,lang.reflect,math,net,nio,util,util.concurrent,util.concurrent.atomic} \
    jdk.internal.{misc,ref} sun.nio.ch; do
    opens+=("--add-opens=java.base/$package=ALL-UNNAMED")
done
jmx_access=(
    "--add-exports=java.management.rmi/com.sun.jmx.remote.internal.rmi=ALL-UNNAMED"
    "--add-exports=java.rmi/sun.rmi."{registry,server}"=ALL-UNNAMED"
    "--add-opens=java.rmi/sun.rmi.transport.tcp=ALL-UNNAMED"
    "--add-opens=jdk.management/com.sun.management.internal=ALL-UNNAMED"
)

install_jdk() {
    local release
    [ ! -x "${java[0]}" ] || return 0
    mkdir -p "$tools"
    for release in /usr/lib/jvm/*/release; do
        if grep -qs "^JAVA_VERSION=\"${java_version}[.\"]" "$release"; then
            ln -sfn "${release%/*}" "$tools/jdk"
            return
        fi
    done
    if ! hash micromamba 2>/dev/null; then
        echo "Cassandra $version needs Java $java_version; install that JDK into /usr/lib/jvm, or install micromamba" >&2
        exit 1
    fi
    micromamba create --quiet --yes --prefix "$tools/jdk" --override-channels -c conda-forge "openjdk=$java_version" >&2
}

install() {
    install_jdk
    [ ! -e "$tools/installed" ] || return 0
    cd "$tools"
    echo "<project><modelVersion>4.0.0</modelVersion>
        <groupId>test</groupId><artifactId>test</artifactId><version>0</version>
        <dependencies><dependency>
            <groupId>org.apache.cassandra</groupId><artifactId>cassandra-all</artifactId><version>$version</version>
        </dependency></dependencies></project>" >pom.xml
    mvn --quiet --batch-mode dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory=server
    if [[ $version == 5.* ]]; then
        mvn --quiet --batch-mode dependency:copy -DoutputDirectory=. \
            -Dartifact=com.datastax.oss:dsbulk-distribution:1.11.0
        # The repository's .python-version applies only within it, and $CASSANDRA_TOOLS may be elsewhere.
        (cd "$root" && python3 -m venv "$tools/python")
        # The Python soaks have a cqlsh on their path, which pip would take for installed.
        PYTHONPATH='' python/bin/pip install --quiet 'cqlsh==6.2.2'
    fi
    touch installed
}

# configure DIR SEEDS SETTING...: enters the directory, and writes the cassandra.yaml of a small node.
configure() {
    cd "$1"
    cat >cassandra.yaml <<YAML
listen_address: $ADDRESS
rpc_address: $ADDRESS
seed_provider: [{class_name: org.apache.cassandra.locator.SimpleSeedProvider, parameters: [{seeds: "$2"}]}]
endpoint_snitch: SimpleSnitch
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
num_tokens: 1
prepared_statements_cache_size: 200MiB
materialized_views_enabled: true
sasi_indexes_enabled: true
commitlog_sync: periodic
commitlog_sync_period: 10s
YAML
    printf '%s\n' "${@:3}" >>cassandra.yaml
}

serve() {
    configure "$1" "$ADDRESS" "${@:2}"
    run_node "${java[@]}" -Xmx768m -Dcassandra.test.flush_local_schema_changes=false \
        -Dcassandra.superuser_setup_delay_ms=0
}

# The three can start at once. Each has all roles, and retries the creation of the superuser until a quorum is up.
serve_member() {
    ADDRESS=127.0.2.$2
    configure "$1" 127.0.2.1,127.0.2.2,127.0.2.3 "initial_token: $((($2 - 2) * 6 * 10 ** 18))" \
        'auto_bootstrap: false' 'default_keyspace_rf: 3' 'phi_convict_threshold: 16' "${@:3}"
    run_node "${java[@]}" -Xmx512m -Dcassandra.test.flush_local_schema_changes=false \
        -Dcassandra.superuser_setup_delay_ms=3000 -Dcassandra.ring_delay_ms=5000
}

# Cassandra's fastest settings: trie memtables, BTI files, unified compaction, Paxos v2 and its own G1 options.
# The timeouts are as long as Trefoil's in the benchmark, so that a slow request counts as slow and not as failed.
serve_tuned() {
    local node=$2 port=$3 sync=$4 heap=$5m region=${6:-} seed=$ADDRESS
    [ -z "$region" ] || seed=127.0.3.1
    cd "$1"
    printf 'dc=%s\nrack=r%s\n' "${region:-local}" "$node" >cassandra-rackdc.properties
    cat >cassandra.yaml <<YAML
listen_address: 127.0.1.$node
rpc_address: 127.0.1.$node
native_transport_port: $port
storage_port: $((port + 1))
seed_provider:
  - {class_name: org.apache.cassandra.locator.SimpleSeedProvider, parameters: [{seeds: "$seed:$((port + 1))"}]}
endpoint_snitch: GossipingPropertyFileSnitch
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
num_tokens: 16
auto_bootstrap: false
read_request_timeout: 60s
write_request_timeout: 60s
cas_contention_timeout: 60s
native_transport_timeout: 60s
storage_compatibility_mode: NONE
sstable: {selected_format: bti}
memtable: {configurations: {default: {class_name: TrieMemtable}}}
memtable_allocation_type: offheap_objects
default_compaction: {class_name: UnifiedCompactionStrategy, parameters: {scaling_parameters: T4}}
paxos_variant: v2
paxos_state_purging: repaired
materialized_views_enabled: true
commitlog_sync: $sync
YAML
    case $sync in
    periodic) echo 'commitlog_sync_period: 10s' ;;
    batch) echo 'concurrent_writes: 128' ;; # Each writer waits for the fsync, so more writers share one.
    esac >>cassandra.yaml
    if [ -n "$region" ]; then
        echo prefer_local=true >>cassandra-rackdc.properties
        # The compression is that of Cassandra's sample file. Without the dynamic snitch, a node reads its own replica.
        printf '%s\n' "broadcast_address: 127.0.3.$node" 'internode_compression: dc' 'dynamic_snitch: false' \
            'phi_convict_threshold: 16' >>cassandra.yaml
    fi
    # On few cores the request threads starve the JIT compiler, unless it has priority. Raising that needs root.
    run_node "${java[0]}" "-Xms$heap" "-Xmx$heap" -XX:ThreadPriorityPolicy=1 -XX:CompilerThreadPriority=-15 -Xss256k \
        -XX:+UseG1GC -XX:+ParallelRefProcEnabled -XX:MaxTenuringThreshold=2 -XX:G1HeapRegionSize=16m \
        -XX:+UnlockExperimentalVMOptions -XX:G1NewSizePercent=50 -XX:MaxGCPauseMillis=300 -XX:+PerfDisableSharedMem \
        -XX:+ExitOnOutOfMemoryError -Dio.netty.tryReflectionSetAccessible=true -Djava.net.preferIPv4Stack=true \
        -Dcassandra.ring_delay_ms=1000 "${jmx_access[@]}" -Dcassandra.jmx.local.port=$((port + 1 + node))
}

nodetool() {
    "${java[@]}" -Xmx256m -Duser.home="$scratch" "${jmx_access[@]}" "${opens[@]}" \
        -classpath "$tools/server/*" org.apache.cassandra.tools.NodeTool -h 127.0.0.1 -p $(($2 + 1 + $1)) "${@:3}"
}

# run_node JAVA OPTION...: runs the node that cassandra.yaml in the working directory describes.
run_node() {
    mkdir -p triggers
    echo '<configuration><appender name="log" class="ch.qos.logback.core.ConsoleAppender">
        <encoder><pattern>%level %message%n</pattern></encoder></appender>
        <root level="INFO"><appender-ref ref="log"/></root></configuration>' >logback.xml
    echo $$ >pid
    exec "$@" "${opens[@]}" -javaagent:"$(echo "$tools"/server/jamm-*.jar)" \
        -classpath ".:$tools/server/*" -Dcassandra-foreground=yes -Dcassandra.storagedir=. \
        -Dcassandra.skip_wait_for_gossip_to_settle=0 org.apache.cassandra.service.CassandraDaemon >log 2>&1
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
jdk) install_jdk && echo "$tools/jdk" ;;
serve) serve "${@:2}" ;;
serve-member) serve_member "${@:2}" ;;
serve-tuned) serve_tuned "${@:2}" ;;
wait) await "$2" ;;
nodetool)
    in_scratch
    nodetool "${@:2}"
    ;;
cqlsh)
    in_scratch
    cqlsh "${@:2}"
    ;;
dsbulk)
    in_scratch
    java=("${java[0]}")
    dsbulk "${@:2}"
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
