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
work=$binaries/build
mkdir -p "$work/source"
git -C "$(dirname "$0")/../.." archive "$commit" | tar --extract --directory "$work/source"
(
    cd "$work/source"
    export CARGO_TARGET_DIR=$work/target CARGO_BUILD_BUILD_DIR=$work/target CARGO_INCREMENTAL=0
    export CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=false
    cargo build --locked --package trefoil-server --package trefoil-client --bins
)
mv "$work/target/debug/trefoild" "$work/target/debug/trefoil" "$binaries"
rm -r "$work"
