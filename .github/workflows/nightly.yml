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
      - uses: actions/checkout@v5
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
