# shellcheck shell=bash
# Installs the Python packages of all checks into target/ci.

# Of moto, only S3 and Flask are needed: its extra `server` adds a hundred packages. ruff is pinned, so that a new
# release cannot fail an unchanged tree.
PYTHON_REQUIREMENTS=(
    'grpcio>=1.70' 'grpcio-tools>=1.70' 'protobuf>=5' 'moto[s3]>=5' 'flask>=3' 'flask-cors>=5' 'ruff==0.17.9'
    'pyyaml>=6' 'duckdb>=2' 'cqlsh==6.2.2' 'cassandra-driver==3.30.1' 'lz4>=4' 'python-snappy>=0.7'
    'playwright==1.66.1' 'grpcio-status>=1.70' 'pytest==9.2.0' 'flit_core==4.2.0' 'mypy==2.5.0'
    'types-grpcio==1.86.1.20261226' 'types-protobuf==7.37.0.20261227' 'opentelemetry-sdk==1.46.2'
    'opentelemetry-instrumentation-grpc==0.67b2' 'griffe==2.5.0' 'pydantic==2.14.4' 'fastapi==0.172.0'
    'uvicorn==0.59.1' 'gunicorn==27.0.1' 'gevent==26.9.0' 'freezegun==1.5.5' 'confluent-kafka==2.17.0'
    'aws-msk-iam-sasl-signer-python==1.0.2'
)

python_packages=$PWD/target/ci/python

# .python-version names 3.14, because cassandra-driver and lz4 have no build for 3.15.
has_python() {
    python3 -c 'import sys, pip; sys.exit(sys.version_info < (3, 14))' 2>/dev/null
}

install_python_packages() {
    local wanted
    wanted="$(python3 --version) ${PYTHON_REQUIREMENTS[*]}"
    [ "$(cat "$python_packages/installed" 2>/dev/null)" != "$wanted" ] || return 0
    rm -rf "$python_packages"
    PIP_ROOT_USER_ACTION=ignore python3 -m pip install --quiet --disable-pip-version-check --no-warn-conflicts \
        --no-compile --target "$python_packages" "${PYTHON_REQUIREMENTS[@]}" &&
        echo "$wanted" >"$python_packages/installed"
}

with_python_packages() {
    PYTHONPATH=$python_packages PYTHONDONTWRITEBYTECODE=1 "$@"
}
