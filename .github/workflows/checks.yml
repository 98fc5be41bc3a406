name: Checks

on:
  workflow_call:
    inputs:
      arguments:
        description: The arguments of .ci/run.
        type: string
        default: ""
      no-skips:
        description: Fail if a test lacks its prerequisite.
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.arguments == '' && 90 || 200 }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The gate compares with the base, and other checks build the releases.
          persist-credentials: false
      # The rust-version of Cargo.toml. A newer clippy has new lints and could fail an unchanged tree.
      - name: Install Rust
        run: rustup toolchain install 1.100 --profile minimal --component clippy,rustfmt && rustup default 1.100
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      # With it, .ci/run installs the same linters as on a developer's machine.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # All jobs share the gate's dependencies.
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: gate
          save-if: ${{ inputs.arguments == '' }}
          cache-on-failure: true
      - uses: actions/cache@v6
        if: inputs.arguments == 'nightly upgrade'
        with:
          path: target/releases
          key: releases-${{ hashFiles('tests/releases/*') }}
      # The package tests and the full-disk tests need root.
      - name: Run the checks
        env:
          ARGUMENTS: ${{ inputs.arguments }}
          CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
          CI_NO_SKIPS: ${{ inputs.no-skips && 'true' || '' }}
        run: |
          read -ra arguments <<<"$ARGUMENTS"
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" CI_CACHE_DIR= .ci/run "${arguments[@]}"
      - name: Return the files to the cache's user
        if: always()
        run: sudo chown -R "$USER" . ~/.cargo
