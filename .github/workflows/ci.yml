name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # A scheduled or manual run is the nightly one.
  COMMAND: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'nightly' || '' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && 90 || 350 }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The upgrade soak and the API check build the releases.
      # The rust-version of Cargo.toml. A newer clippy has new lints and could fail an unchanged tree.
      - name: Install Rust
        run: rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt && rustup default 1.95
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: "17"
      # The Kubernetes soak gets its control plane from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        if: env.COMMAND == 'nightly'
        with:
          init-shell: none
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest@0.9.132,cargo-deny@0.19.0
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ env.COMMAND }}
          cache-directories: target/releases
      # The package tests and the full-disk tests need root.
      - name: Run the checks
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run ${COMMAND:+"$COMMAND"}
      - name: Return the files to the cache's user
        if: always()
        run: sudo chown -R "$USER" . ~/.cargo
