# shellcheck shell=bash
# The nightly run: a short form of the soaks, and the checks that take too long for a change.

# The rows that are no soaks.
NIGHTLY_CHECKS=(full api plants-world plants-simulation configurations installed arm)

NIGHTLY_BUDGET_MINUTES=60
ROW_LIMIT=180m
# The assumed duration of a row that has never ended.
NEW_ROW_SECONDS=600

# One file for each row, with the time at which its last run ended, that run's seconds, its result and its commit.
nightly_records=${cache:-$PWD/target/ci}/nightly

nightly_names() {
    soak_table | awk -F '|' '$5 != "-" { print $1 }'
    printf '%s\n' "${NIGHTLY_CHECKS[@]}"
}

# Prints each row's name and record, the oldest first. A row that failed takes its turn, so it cannot block the others.
nightly_queue() {
    local name
    for name in $(nightly_names); do
        echo "$name $(grep -sE '^[0-9]+ [0-9]+ ' "$nightly_records/$name" || echo "0 $NEW_ROW_SECONDS never")"
    done | sort --stable --key 2,2n
}

nightly_status() {
    local name ended seconds result commit
    while read -r name ended seconds result commit; do
        if ((ended)); then
            printf '%-20s %-7s %5d s  %(%F %R)T  %s\n' "$name" "$result" "$seconds" "$ended" "$commit"
        else
            printf '%-20s has not finished yet\n' "$name"
        fi
    done < <(nightly_queue)
}

row_step() {
    step "$1" timeout --verbose --kill-after 1m "$ROW_LIMIT" "${@:2}"
}

nightly_soak() {
    local description short keys
    IFS='|' read -r _ _ _ description short < <(soak_table | grep "^$1|")
    read -ra keys <<<"$short"

    if [[ $description == *"needs Java"* ]] && ! has_java; then
        skip "$1" "needs a JDK and Maven"
    elif [[ $description == *"and micromamba"* ]] && ! hash micromamba 2>/dev/null; then
        skip "$1" "needs micromamba"
    elif [[ $description == *"needs root"* ]] && ! can_make_hosts; then
        skip "$1" "needs $HOSTS_NEED"
    else
        row_step "soak $1 $short" .ci/run soak "$1" "${keys[@]}"
    fi
}

nightly_row() {
    local plants=(env CARGO_INCREMENTAL=0 python3 -B)
    case $1 in
    full)
        row_step "$1" .ci/run full
        grep ^SKIPPED target/ci/times/full.txt >>"$summary" || true
        ;;
    api) row_step "$1" .ci/api ;;
    plants-world) row_step "$1" "${plants[@]}" tests/world/plants.py ;;
    plants-simulation) row_step "$1" "${plants[@]}" tests/simulation/plants.py ;;
    configurations) other_configurations ;;
    installed) row_step "$1" .ci/installed ;;
    temporal)
        nightly_soak "$1"
        # Only here, because it compiles Temporal too.
        row_step "go vet of the Temporal test" go -C tests/temporal vet -buildvcs=false .
        ;;
    arm) if can_emulate_arm; then row_step "$1" .ci/arm; else skip "$1" "needs $ARM_NEEDS"; fi ;;
    *) nightly_soak "$1" ;;
    esac
}

# The record stays if the row is interrupted. It keeps its place once, and after that moves to the end of the queue.
record_start() {
    local ended seconds result
    read -r _ ended seconds result _ < <(nightly_queue | grep "^$1 ")
    [ "$result" != STARTED ] || ended=$EPOCHSECONDS
    mkdir -p "$nightly_records"
    echo "$ended $seconds STARTED" >"$nightly_records/$1"
}

run_and_record() {
    local begun=$SECONDS result=passed failed skipped commit
    failed=$(count_steps FAILED)
    skipped=$(count_steps SKIPPED)
    commit=$(git rev-parse --short=8 HEAD)

    record_start "$1"
    nightly_row "$1"

    [ "$(count_steps SKIPPED)" = "$skipped" ] || result=SKIPPED
    [ "$(count_steps FAILED)" = "$failed" ] || result=FAILED
    echo "$EPOCHSECONDS $((SECONDS - begun)) $result $commit" >"$nightly_records/$1"
}

# Runs the oldest row, and the next ones while their last durations fit into $1 minutes. No row is cut short.
run_oldest_rows() {
    local queue name seconds ran
    mapfile -t queue < <(nightly_queue)
    for ((ran = 0; ran < ${#queue[@]}; ran++)); do
        read -r name _ seconds _ <<<"${queue[ran]}"
        if ((ran > 0 && SECONDS + seconds >= $1 * 60)); then
            echo "== $((${#queue[@]} - ran)) rows are left for later runs; the next is $name"
            return
        fi
        run_and_record "$name"
    done
}

# nightly [minutes=N | NAME...]
nightly() {
    local name before minutes=$NIGHTLY_BUDGET_MINUTES
    if [[ $* =~ ^minutes=([0-9]{1,6})$ ]]; then
        minutes=$((10#${BASH_REMATCH[1]}))
        shift
    fi
    for name; do
        grep -qxF -e "$name" <<<"$(nightly_names)" ||
            usage_error "unknown row '$name'; give either minutes=NUMBER or rows from: .ci/run nightly --status"
    done

    before=$(tree_state)
    begin nightly
    require_tools
    [ $# -gt 0 ] || run_oldest_rows "$minutes"
    for name; do
        run_and_record "$name"
    done

    step "the soaks left the tree unchanged" diff <(echo "$before") <(tree_state)
    echo "== rows whose last run failed"
    nightly_status | grep FAILED || echo none
    finish
}
