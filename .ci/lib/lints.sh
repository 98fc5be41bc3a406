# shellcheck shell=bash
# The formatters, linters and type checkers of all languages.

RUST_DRIVER=(--manifest-path tests/drivers/rust/Cargo.toml)
node_modules=tests/browser/node_modules

licences() {
    cargo deny --workspace --locked --target "$(rustc --print host-tuple)" \
        check --config .config/deny.toml --hide-inclusion-graph licenses bans sources
}

# gofmt succeeds even if it prints differences.
go_format() {
    local differences
    differences=$(gofmt -d client/go tests 2>&1) && [ -z "$differences" ] && return
    echo "$differences"
    return 1
}

uplot_is_unmodified() {
    cmp {"$node_modules/uplot/dist",src/charts/uplot}/uPlot.iife.min.js &&
        cmp {"$node_modules/uplot",src/charts/uplot}/LICENSE
}

# Finds the scripts by their first line, so that a new one is checked too. .ci/lib is checked as a part of .ci/run.
shell_scripts() {
    git grep --untracked -nIE '^#!.*[/ ](ba)?sh$' | sed -n 's/:1:#!.*//p' |
        xargs -d '\n' shellcheck --external-sources --check-sourced
}

# Downloads, and checks that compile no Rust. The Go program of docs/grpc.md is vetted where it is built.
source_checks() {
    step "python packages" install_python_packages
    step "npm packages" npm ci --prefix tests/browser --ignore-scripts --no-audit --no-fund --no-update-notifier

    step "licences and sources" licences
    step "format" cargo fmt --all --check
    step "format of the Rust driver test" cargo fmt "${RUST_DRIVER[@]}" --check
    step "shellcheck" shell_scripts
    step "actionlint" actionlint

    step "ruff" "$python_packages/bin/ruff" check
    step "mypy" with_python_packages python3 -m mypy --strict --cache-dir target/mypy client/python/src \
        .ci/{api_clients,selection}.py
    step "eslint" "$node_modules/.bin/eslint" --config tests/browser/eslint.config.js --max-warnings 0 .
    step "types of the scripts" "$node_modules/.bin/tsc" --project tests/browser
    step "uPlot is unmodified" uplot_is_unmodified

    step "format of the Go programs" go_format
    step "go vet" go -C tests/drivers/go vet -buildvcs=false .
    step "go vet of the client" go -C client/go vet -buildvcs=false ./...
    step "go vet of its driver" go -C tests/clients/go vet -buildvcs=false ./...

    step "tests of these scripts" with_python_packages python3 -m pytest -q -p no:cacheprovider .ci/tests
}

clippy() {
    step "clippy" cargo clippy --workspace --all-targets --locked -- -D warnings
}

lint_cli_fuzz_targets() {
    cargo clippy --workspace --features trefoil-cli/fuzzing --example replay_cli --locked -- -D warnings
}

# The crate is outside the workspace. `cargo clippy` would check its dependencies, which cql_drivers.py would then
# build again. This lints the crate while it builds them.
lint_rust_driver() {
    RUSTC_WORKSPACE_WRAPPER=clippy-driver cargo rustc "${RUST_DRIVER[@]}" --locked \
        --target-dir "${CARGO_TARGET_DIR:-target}/ci/drivers/rust" -- -D warnings
}

# Nightly checks of code that `clippy` has seen, with fewer features or by rustdoc. They compile dependencies again.
other_configurations() {
    step "lints of the light client" \
        cargo clippy -p trefoil-client --no-default-features --lib --examples --locked -- -D warnings
    step "lints of the command line without Parquet and backups" \
        cargo clippy -p trefoil-client --no-default-features --features cli --bins --examples --locked -- -D warnings
    # --examples makes cargo choose the same features as for the lints, so that no dependency is checked again.
    RUSTDOCFLAGS="-D warnings" step "documentation" \
        cargo doc --workspace --lib --bin trefoild --bin trefoil-bench --examples --no-deps --locked
    # The crate is outside the workspace. Running the targets needs a nightly compiler, but checking them does not.
    step "fuzz targets" \
        cargo check --manifest-path tests/fuzz/Cargo.toml --bins --target-dir "${CARGO_TARGET_DIR:-target}/ci/fuzz"
}
