#!/bin/sh
# Regenerates the package pb in this directory, or in the given one. Needs Python's grpcio-tools.
set -eu

root=$(cd "$(dirname "$0")/../.." && pwd)
output=${1:-$root/client/go}
module=trefoil.example/trefoil.git/client/go

# tests/go/go.mod pins the plugins, so that applications do not inherit them as dependencies.
python3 -m grpc_tools.protoc -I"$root/proto" \
    --plugin="protoc-gen-go=$(go -C "$root/tests/go" tool -n protoc-gen-go)" \
    --plugin="protoc-gen-go-grpc=$(go -C "$root/tests/go" tool -n protoc-gen-go-grpc)" \
    --go_out="module=$module:$output" --go-grpc_out="module=$module:$output" \
    trefoil/v1/types.proto trefoil/v1/errors.proto trefoil/v1/cql.proto trefoil/v1/routing.proto \
    trefoil/v1/data.proto trefoil/v1/schema.proto trefoil/v1/changes.proto
