#!/usr/bin/env bash
# Builds the binaries of a release for the upgrade soak: build.sh COMMIT DIRECTORY
#
# Leaves `trefoild` and `trefoil` in DIRECTORY, and does nothing if they are there. They are built without optimisation
# and debug information, which takes the least time.
set -euo pipefail
commit=$1
mkdir -p "$2"
binaries=$(realpath "$2")
[ ! -x "$binaries/trefoild" ] || [ ! -x "$binaries/trefoil" ] || exit 0

# All releases share a build directory, because they share most dependencies. Their own crates have the same hashes
# there, so the sources get the current time, which makes cargo compile them again.
root=$(realpath "$(dirname "$0")/../..")
work=$root/target/ci/release-build
rm -rf "$work/source"
mkdir -p "$work/source"
git -C "$root" archive "$commit" | tar --extract --touch --directory "$work/source"
(
    cd "$work/source"
    export CARGO_TARGET_DIR=$work/target CARGO_BUILD_BUILD_DIR=$work/target CARGO_INCREMENTAL=0
    export CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=false
    cargo build --locked --package trefoil-server --package trefoil-client --bins
)
cp "$work/target/debug/trefoild" "$work/target/debug/trefoil" "$binaries"
