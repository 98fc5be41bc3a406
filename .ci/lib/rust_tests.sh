# shellcheck shell=bash
# Builds the Rust tests, divides them into tiers, and runs the second tier with nextest.

# The second tier has every test that is neither in tests/run nor selected here, even an ignored one.
LEFT_TO_SOAKS='--test cluster -- --ignored soak_only upgrade_soak:: real_cassandra regions::latency::'
LEFT_TO_OTHER_S3='--lib -- --ignored another_s3_behaves'

# The suites of the second tier that only compute, and have no deadlines.
IDLE_SUITES='--test simulation --test fuzz --test received --test size --test streaming'

# The time limit of one script or one `cargo test`. .config/nextest.toml has those of the second tier.
SCRIPT_LIMIT=20m

# Runs a command that calls `cargo test` with a time limit, and omits the lines of the tests that pass.
limited() {
    timeout --verbose --kill-after 1m "$SCRIPT_LIMIT" "$@" </dev/null 2>&1 |
        grep --line-buffered -av '^test .* \.\.\. ok$'
}

# Also describes the binaries to nextest, which then needs neither cargo nor the lock of the build directory.
build_tests() {
    cargo test --workspace --locked --no-run --tests &&
        cargo nextest list --workspace --locked --tests --list-type binaries-only --message-format json \
            >"$scratch/binaries" &&
        cargo metadata --locked --format-version 1 --filter-platform "$(rustc --print host-tuple)" >"$scratch/metadata"
}

nextest() {
    cargo nextest "$@" --binaries-metadata "$scratch/binaries" --cargo-metadata "$scratch/metadata"
}

# filterset ROW...: translates arguments of `cargo test` into a filter of nextest that selects the tests of any row.
filterset() {
    local row words targets names any='none()'
    for row; do
        read -ra words <<<"$row"
        set -- "${words[@]}"
        targets='' names=''
        while (($#)); do
            case $1 in
            --lib) targets+=" | kind(=lib) | kind(=proc-macro)" ;;
            --bin | --test) targets+=" | (kind(=${1#--}) & binary(=$2))" && shift ;;
            -*) ;;
            *) names+=" | test(~$1)" ;;
            esac
            shift
        done
        names=${names# | }
        any+=" | ((${targets# | }) & (${names:-all()}))"
    done
    echo "($any)"
}

second_tier_filter() {
    local first
    mapfile -t first < <(tests/run --print)
    echo "(not $(filterset "${first[@]}" "$LEFT_TO_SOAKS" "$LEFT_TO_OTHER_S3"))"
}

# second_tier PROFILE FILTER: runs a part of the selected tests, and omits the lines of those that pass.
second_tier() {
    nextest run --profile "$1" --run-ignored all --no-output-indent \
        -E "$(second_tier_filter) & ($(cat "$scratch/filter")) & $2" </dev/null 2>&1 |
        tee "$scratch/nextest-$1" | grep --line-buffered -av '^ *PASS \['
}

# Virtual time cannot show a data race. The switches add kills and undos beside conditional writes and batches.
world_in_real_time() {
    local keys=(real=true seeds=2 "on=ConditionalWrites,Batches,Kill,Backups,Truncate,Undo,RewindTable,RewindUndo")
    TREFOIL_SOAK=$(printf '%s\n' "${keys[@]}") limited cargo test --workspace --locked --test world random_histories
}

record_test_times() {
    sed -nE 's/^ +PASS \[ *([0-9]+\.[0-9])[0-9]*s\] (\([^)]*\) )?/\1 s /p' "$scratch/nextest-default" |
        sort -rn >target/ci/times/tests.txt
    echo "== slowest tests of the second tier"
    head -n 10 target/ci/times/tests.txt
}

every_test_has_a_tier() {
    local list=(nextest list --message-format oneline)
    "${list[@]}" --run-ignored all >"$scratch/all" &&
        "${list[@]}" --run-ignored only >"$scratch/ignored" &&
        "${list[@]}" --run-ignored all -E "$(second_tier_filter)" >"$scratch/second" || return
    {
        tests/run --print | sed 's,^,tests/run|,'
        soak_table | awk -F '|' '$2 !~ /\.py$/ { print "soak " $1 "|" $2 }'
        echo "tests/python/other_s3.py|$LEFT_TO_OTHER_S3"
        echo "LEFT_TO_SOAKS|$LEFT_TO_SOAKS"
    } >"$scratch/selections"
    awk -f .ci/tiers.awk "$scratch"/{all,ignored,second,selections}
}

# The compiled dependencies that a cargo command uses. A file's name has a hash of its features and profile.
dependency_files() {
    cargo "$@" --locked --quiet --message-format json | grep '"package_id":"registry+' |
        grep -oE '/out/lib[^/"]+\.(rlib|so)' | sort -u
}

# Runs after the tests are built, so it compiles almost nothing unless it fails.
tests_reuse_the_build() {
    local built tested twice
    built=$(dependency_files build) && tested=$(dependency_files test --workspace --no-run --tests) || return
    twice=$(comm -23 <(echo "$built") <(echo "$tested") | sed 's,/out/lib,,; s/-.*//' | xargs)
    [ -n "$twice" ] || return 0
    echo "cargo test compiles these again after cargo build: $twice"
    echo "add the features that only tests enable to tests/features/Cargo.toml; see cargo tree -e features -i CRATE"
    return 1
}
