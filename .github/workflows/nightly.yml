name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: nightly-${{ github.ref }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      rows: ${{ steps.list.outputs.rows }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: .ci/run nightly --names | jq -Rnr '"rows=\([inputs])"' >>"$GITHUB_OUTPUT"

  row:
    needs: list
    strategy:
      fail-fast: false
      max-parallel: 12 # Leaves runners for the gate.
      matrix:
        row: ${{ fromJSON(needs.list.outputs.rows) }}
    uses: ./.github/workflows/checks.yml
    with:
      arguments: nightly ${{ matrix.row }}

  # Not a part of .ci/run: it needs GitHub, and a new advisory must not fail an unrelated change.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install Rust and cargo-deny
        run: |
          rustup toolchain install 1.100 --profile minimal && rustup default 1.100
          cargo install cargo-deny --version 0.19.0 --locked
      - name: Check the dependencies against RustSec
        run: cargo deny --workspace --locked check --config .config/deny.toml advisories

  # The README's quick start, and the first commands after it. The scripts of .ci need Linux.
  macos:
    runs-on: macos-15
    timeout-minutes: 120
    env:
      AWS_EC2_METADATA_DISABLED: "true"
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - name: Build
        run: cargo build --locked
      - name: Run the development cluster
        timeout-minutes: 10
        run: |
          export PATH=$PWD/target/debug:$PATH
          trefoild dev --demo >dev.log 2>&1 &
          server=$!
          trap 'kill "$server" 2>/dev/null || true; tail -n 30 dev.log trefoil-dev/*/node.log' EXIT
          until grep -qs '^demo: ' dev.log; do
            kill -0 "$server"
            sleep 1
          done

          curl --fail --silent --show-error --noproxy '*' --output /dev/null http://127.0.0.1:9442/
          trefoil cql "CREATE TABLE demo.notes (id int PRIMARY KEY, note text)"
          trefoil cql "INSERT INTO demo.notes (id, note) VALUES (1, 'hello')"
          test "$(trefoil cql "SELECT * FROM demo.notes" --consistency QUORUM --json)" = '{"id":1,"note":"hello"}'
          test "$(trefoil scan demo.flights --count --consistency QUORUM)" = 3007

          kill "$server"
          wait "$server"
      - name: Run the main tests
        run: tests/run
