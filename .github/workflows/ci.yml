name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# Each push runs, because the gate selects tests by the paths that it changed.
concurrency:
  group: ${{ github.workflow }}-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  gate:
    uses: ./.github/workflows/checks.yml
