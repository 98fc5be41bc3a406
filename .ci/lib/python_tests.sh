# shellcheck shell=bash
# Runs the selected scripts of tests/python.

# These scripts need cargo, so they run after `idle_steps`, which lock the build directories.
CARGO_SCRIPTS=(tests/python/{clients,cql_drivers,other_s3,rust_manual}.py)

# provide PROGRAM COMMAND...: succeeds if the program exists, or if this user can install it with the command.
provide() {
    if ! hash "$1" 2>/dev/null && can_install_debian_packages; then
        step "installation of $1" "${@:2}"
    fi
    hash "$1" 2>/dev/null
}

# Runs one script, as far as its prerequisites allow.
python_test() {
    local arguments=() missing=''
    case ${1##*/} in
    bench_report.py | web_console*.py) provide chromium install_debian_packages chromium || missing=chromium ;;
    clients.py) step "driver of the Rust client" cargo build --workspace --locked --example suite_driver ;;
    cql_drivers.py)
        arguments=(python rust go node node_v3)
        if has_java; then arguments+=(java java_v3); else skip "the Java drivers" "need a JDK and Maven"; fi
        ;;
    cql_jaeger.py) hash micromamba 2>/dev/null || missing=micromamba ;;
    cql_one_address.py) can_make_network || missing="iproute2, and root or user namespaces" ;;
    prometheus.py) { provide promtool install_prometheus && hash prometheus; } || missing="prometheus and promtool" ;;
    stock_queries.py)
        arguments=(typescript)
        if has_java; then arguments+=(java); else skip "the Java recipe" "needs a JDK and Maven"; fi
        ;;
    container.py | real_hosts.py) can_make_hosts || missing=$HOSTS_NEED ;;
    esac

    if [ -n "$missing" ]; then
        skip "$1" "needs $missing"
        return
    fi
    step "$1" with_python_packages timeout --verbose --kill-after 1m "$SCRIPT_LIMIT" python3 "$1" "${arguments[@]}"
}

python_tests() {
    local script scripts last=()
    mapfile -t scripts <"$scratch/scripts"
    for script in "${scripts[@]}"; do
        if [[ " ${CARGO_SCRIPTS[*]} " == *" $script "* ]]; then last+=("$script"); else python_test "$script"; fi
    done

    await_background
    for script in "${last[@]}"; do
        python_test "$script"
    done
}
