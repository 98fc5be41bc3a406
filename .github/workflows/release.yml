name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  checks:
    strategy:
      fail-fast: false
      matrix:
        arguments: [full, nightly api, nightly upgrade]
    uses: ./.github/workflows/checks.yml
    with:
      arguments: ${{ matrix.arguments }}
      no-skips: true

  packages:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # The packages need a glibc at least as new as this image's. The runner's would exclude Debian 12 and Ubuntu 22.04.
    container:
      image: buildpack-deps:jammy
      options: --init
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Trust the checkout, which the runner's user owns
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: dtolnay/rust-toolchain@v1
        with:
          toolchain: "1.100"
      - name: Compare the tag with the version
        run: |
          id=$(cargo pkgid -p trefoil-server)
          if [ "v${id##*@}" != "$GITHUB_REF_NAME" ]; then
            echo "the tag is $GITHUB_REF_NAME, but Cargo.toml has version ${id##*@}" >&2
            exit 1
          fi
      - name: Build the packages
        run: .ci/run dist
      - name: Run the demos from a tarball
        run: .ci/installed binaries=target/dist
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.architecture }}
          path: target/packages
          if-no-files-found: error

  publish:
    needs: [checks, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: packages-*
          merge-multiple: true
      - name: Attach the packages and their checksums
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum -- *.deb *.tar.gz >SHA256SUMS
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --title "Trefoil ${GITHUB_REF_NAME#v}" \
              --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/changelog.md)."
          gh release upload "$GITHUB_REF_NAME" --clobber ./*.deb ./*.tar.gz SHA256SUMS
