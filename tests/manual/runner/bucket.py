"""Lets the S3 server of `trefoild dev` stand in for the buckets that a page names."""

import tomllib

from support.dev import Cluster

from runner.reader import Reader

CREDENTIALS = {"AWS_ACCESS_KEY_ID": "trefoil", "AWS_SECRET_ACCESS_KEY": "trefoil-dev"}


def use_buckets(reader: Reader, cluster: Cluster, *names: str) -> str:
    """Creates the buckets, and sends commands that name no endpoint to this server. Returns its URL."""
    for name in names:
        (cluster.directory / "s3" / name).mkdir()

    endpoint = tomllib.loads((cluster.directory / "node-1/node.toml").read_text())["backup"]["endpoint"]
    reader.variables |= {**CREDENTIALS, "AWS_ENDPOINT_URL_S3": endpoint}
    return endpoint
