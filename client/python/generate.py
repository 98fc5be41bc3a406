"""Compiles the protos into src/trefoil_client/descriptors.binpb, or into the file given. It needs grpcio-tools."""

import sys
from pathlib import Path

from grpc_tools import protoc

HERE = Path(__file__).resolve().parent

if __name__ == "__main__":
    output = sys.argv[1] if sys.argv[1:] else HERE / "src/trefoil_client/descriptors.binpb"
    options = [f"-I{HERE.parents[1] / 'proto'}", "--include_imports", f"--descriptor_set_out={output}"]
    files = [f"trefoil/v1/{name}.proto" for name in ("data", "routing", "changes")]
    sys.exit(protoc.main(["protoc", *options, *files]))
