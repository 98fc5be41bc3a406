name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: write

jobs:
  packages:
    # The packages need a glibc at least as new as this image's. That of 24.04 would exclude Debian 12.
    runs-on: ubuntu-22.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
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
      - name: Attach the packages and their checksums
        working-directory: target/packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum -- *.deb *.tar.gz >SHA256SUMS
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --title "Trefoil ${GITHUB_REF_NAME#v}" \
              --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/changelog.md)."
          gh release upload "$GITHUB_REF_NAME" --clobber ./*.deb ./*.tar.gz SHA256SUMS
