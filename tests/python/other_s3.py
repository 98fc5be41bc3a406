"""The suite of the door to S3 against a server that shares nothing with the one of the other tests.

Starts moto's server on a port of loopback, makes a bucket in it, and runs the suite of `trefoil-s3` on that.
With arguments, which are the keys of a soak, it runs the cluster tests of accidents instead, or, with `real=true`,
the random histories of tests/world.
"""

import os
import re
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request

DEADLINE_S = 60
BUCKET = "backups"


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def make_bucket(endpoint, server):
    """Once the server answers; it wants requests signed in form only."""
    signed = "AWS4-HMAC-SHA256 Credential=key/20260101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0"
    deadline = time.monotonic() + DEADLINE_S
    while True:
        request = urllib.request.Request(f"{endpoint}/{BUCKET}", method="PUT", headers={"Authorization": signed})
        try:
            with urllib.request.urlopen(request, timeout=5):
                return
        except (urllib.error.URLError, ConnectionError) as error:
            if server.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"the server does not serve: {error}")
            time.sleep(0.1)


def run_soak(port, keys):
    selection = ["world", "random_histories"] if "real=true" in keys else ["cluster", "_at_each_step"]
    command = ["cargo", "test", "--workspace", "--locked", "--test", *selection]
    command += ["--", "--test-threads=1", "--nocapture"]
    environment = os.environ | {"TREFOIL_SOAK": "\n".join([*keys, f"s3=127.0.0.1:{port}"])}
    passed = False
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True, errors="replace") as tests:
        for line in tests.stdout:
            print(line, end="", flush=True)
            passed |= bool(re.match(r"test result: ok\. [1-9]", line))
    if tests.returncode != 0 or not passed:
        sys.exit("the soak failed on another S3, or no test ran")


def main():
    port = free_port()
    endpoint = f"http://127.0.0.1:{port}"
    server = subprocess.Popen(
        [sys.executable, "-c", "from moto.server import main; main()", "-H", "127.0.0.1", "-p", str(port)],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        make_bucket(endpoint, server)
        if sys.argv[1:]:
            return run_soak(port, sys.argv[1:])
        environment = os.environ | {
            "TREFOIL_S3_ENDPOINT": endpoint,
            "AWS_ACCESS_KEY_ID": "key",
            "AWS_SECRET_ACCESS_KEY": "secret",
        }
        # The same shape of command as that of all tests, so that nothing is built anew.
        command = ["cargo", "test", "--workspace", "--locked", "--lib", "another_s3_behaves", "--", "--ignored"]
        done = subprocess.run(command, env=environment, capture_output=True, text=True)
        passed = "test tests::another_s3_behaves ... ok" in done.stdout
        if done.returncode != 0 or not passed:
            sys.exit(f"the suite failed:\n{done.stdout[-4000:]}\n{done.stderr[-4000:]}")
        print("another S3: the suite passed")
    finally:
        server.terminate()
        server.wait()


if __name__ == "__main__":
    main()
