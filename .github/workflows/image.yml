name: Image

# The optimized build is too slow for every push. The gate runs the same checks without an engine.
on:
  push:
    branches: [main]
    paths: &paths
      - .dockerignore
      - .github/workflows/image.yml
      - docs/install.md
      - server/packaging/Containerfile
      - server/packaging/compose.yaml
      - tests/python/container.py
  pull_request:
    paths: *paths
  schedule:
    - cron: "47 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: image-${{ github.ref }}
  cancel-in-progress: true

jobs:
  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - name: Install the gate's version of the Cassandra driver, and PyYAML
        run: pip install "$(grep -o 'cassandra-driver==[0-9.]*' .ci/lib/python.sh)" pyyaml
      - name: Build the image and run the commands of docs/install.md
        run: python3 tests/python/container.py podman
