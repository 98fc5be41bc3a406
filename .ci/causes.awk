# Prints why steps of .ci/run failed, in at most 40 lines and 1,800 characters: some CI systems keep only the end of a
# log. Each file is the output of one failed step, after a line with the step's name.
#
# A cause is a failed Rust test with its panic message, or a compiler error with its location. A step without either
# has one cause, its last lines.

BEGIN {
    CHARACTERS_MAX = 1800
    LINE_COST_MIN = 45 # A short line counts as this many characters, which limits the number of lines.
    LINE_LENGTH_MAX = 300
    CAUSES_MAX = 10
}

function cost(text) {
    return length(text) < LINE_COST_MIN ? LINE_COST_MIN : length(text) + 1
}

function open_cause(text) {
    cause = steps SUBSEP (++causes[steps])
    add_line(cause, text)
}

function add_line(to, text) {
    text = substr(text, 1, LINE_LENGTH_MAX)
    line[to, ++lines[to]] = text
    size[to] += cost(text)
}

FNR == 1 { name[++steps] = $0; state = nextest = slow = ""; next }
/^[ \t]*$/ { next }

# The Python scripts print "ok" for each check that passed.
!/^ok / { add_line(steps SUBSEP 0, $0) }

# nextest prints a status line, then the test's output, and the status lines again after its summary.
/^ +Summary \[/ { nextest = "ended" }
nextest == "ended" { next }
/^ +(FAIL|FAIL \+ LEAK|XFAIL|TIMEOUT|ABORT|SIG[A-Z]+) \[ *[0-9.]+s\] / {
    open_cause($NF ($1 == "FAIL" ? "" : ": " $1))
    state = "test"
    nextest = "running"
    next
}

# `cargo test` has one time limit for all tests. The one that hangs is among those that it reported as slow.
/^ +Running / { slow = "" }
/^test .* has been running for over / { slow = " " $2 slow }
/^timeout: sending signal TERM/ && slow { open_cause("TIMEOUT; slow tests:" slow) }

!nextest && /^---- .* stdout ----$/ { open_cause(substr($0, 6, length($0) - 17)); state = "test"; next }
!nextest && /^(failures:|test result: )/ { state = ""; next }

# Soaks do not capture their output, so only the name of the thread tells the test.
state == "" && /^thread .* panicked at / && name[steps] ~ /^soak / { open_cause($2); state = "test" }
state == "test" || state == "panic" {
    if (/^thread .* panicked at /) {
        sub(/^thread .* panicked at /, "")
        line[cause, lines[cause]] = line[cause, lines[cause]] " at " $0
        size[cause] += length($0) + 4
        state = "panic"
    } else if (/^(note: run with .RUST_BACKTRACE|stack backtrace:)/) {
        state = "test"
    } else if (state == "panic" || /^(Error: |note: (test|panic) did not )/) {
        add_line(cause, $0)
    }
    next
}

/^error: (could not (compile|document)|aborting due|(doc)?test failed|[0-9]+ targets? failed)/ { state = ""; next }
/^error(\[E[0-9]+\])?: / { error = $0; state = "error"; next }
state == "error" && $1 == "-->" { open_cause($2 ": " error) }
/process didn.t exit successfully: .*\(signal: / { sub(/.*\/out\//, ""); open_cause($0) }
{ state = "" }

# The characters that all causes take if each gets at most `share`.
function total(share,    i, sum) {
    for (i in shown) sum += size[i] < share ? size[i] : share
    return sum
}

function print_start(of, left,    i) {
    for (i = 1; i <= lines[of] && left >= LINE_COST_MIN; i++) {
        print substr(line[of, i], 1, left - 1)
        left -= cost(line[of, i])
    }
}

function print_end(of, left,    i) {
    for (i = lines[of]; i > 1 && cost(line[of, i]) + cost(line[of, i - 1]) <= left; i--) left -= cost(line[of, i])
    for (; i && i <= lines[of]; i++) print substr(line[of, i], 1, i == lines[of] ? share - 1 : LINE_LENGTH_MAX)
}

END {
    if (steps > CAUSES_MAX) steps = CAUSES_MAX
    per_step = int(CAUSES_MAX / steps)
    room = CHARACTERS_MAX
    for (step = 1; step <= steps; step++) {
        heading[step] = "== cause: " name[step]
        if (causes[step] > per_step) {
            heading[step] = heading[step] " (" per_step " of " causes[step] ")"
            causes[step] = per_step
        }
        room -= cost(heading[step])
        for (i = causes[step] ? 1 : 0; i <= causes[step]; i++) shown[step, i]
    }
    for (share = room; total(share) > room; share--) continue
    for (step = 1; step <= steps; step++) {
        print heading[step]
        if (!causes[step]) print_end(step SUBSEP 0, share)
        for (i = 1; i <= causes[step]; i++) print_start(step SUBSEP i, share)
    }
}
