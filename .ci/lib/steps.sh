# shellcheck shell=bash
# Runs steps, measures them, and prints the summary.

usage_error() {
    echo "$1" >&2
    exit 2
}

# begin NAME: starts a run. Runs can overlap, so each has its own summary, and copies it to target/ci/times/NAME.txt.
begin() {
    scratch=$(mktemp -d)
    background=
    mkdir -p "$scratch/failed" target/ci/times
    summary=$scratch/summary
    kept_summary=$PWD/target/ci/times/$1.txt
    printf '%-7s %7s %7s  %s\n' result wall CPU step >"$summary"
    trap clean_up EXIT
}

clean_up() {
    [ -z "$background" ] || kill -- "-$background" 2>/dev/null || true
    cp "$summary" "$kept_summary" || true
    rm -rf "$scratch"
}

# step NAME COMMAND...: runs the command without cargo's line per crate, and records its result. A failure does not end
# the run, so that one run reports all failures. The output of a failed step is kept for `finish`.
step() {
    local name=$1 result=passed log wall user system line TIMEFORMAT='%0R %0U %0S'
    shift
    echo "== $name"
    log=$(mktemp "$scratch/$(printf %06d "$SECONDS").XXXXXX")
    echo "$name" >"$log"

    # In a subshell, so that background steps do not count. Nor does a process whose parent did not wait for it.
    if ! (time "$@" 2>&1 | without_progress | tee -a "$log") 2>"$log.time"; then
        result=FAILED
        mv "$log" "$scratch/failed"
    fi

    read -r wall user system < <(tail -n 1 "$log.time")
    printf -v line '%-7s %5d s %5d s  %s' "$result" "$wall" $((user + system)) "$name"
    echo "$line" | tee -a "$summary"
}

without_progress() {
    grep --line-buffered -avE '^ +(Compiling|Checking|Documenting|Download(ed|ing)|Updating|Locking) ' || true
}

# skip NAME REASON: for a test whose prerequisite is missing. With CI_NO_SKIPS, as for a release, that is a failure.
skip() {
    local result=SKIPPED
    [ -z "${CI_NO_SKIPS:-}" ] || result=FAILED
    printf '%-24s %s: %s\n' "$result" "$1" "$2" >>"$summary"
}

# The number of steps with the result $1.
count_steps() {
    grep -c "^$1" "$summary" || true
}

# Ends the run if a step has failed.
require_success() {
    [ "$(count_steps FAILED)" = 0 ] || finish
}

finish() {
    echo "== summary"
    cat "$summary"
    if [ "$(count_steps FAILED)" != 0 ]; then
        find "$scratch/failed" -type f | sort | xargs -r -d '\n' awk -f .ci/causes.awk
        echo "== FAILED after $SECONDS s, in $(count_steps FAILED) of the steps"
        exit 1
    fi
    echo "== passed in $SECONDS s, $(count_steps SKIPPED) skipped"
    exit 0
}

# in_background FUNCTION: its steps run until `await_background`, which prints their output.
in_background() {
    set -m # A process group of its own, so that an interrupted run can end it.
    "$1" </dev/null >"$scratch/background" 2>&1 &
    background=$!
    set +m
}

await_background() {
    [ -n "$background" ] || return 0
    wait "$background" || echo "FAILED                   background steps ended early" >>"$summary"
    background=
    cat "$scratch/background"
}

tree_state() {
    git status --porcelain
    git diff | cksum
}
