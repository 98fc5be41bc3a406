"""Follows docs/security.md, on nodes whose TLS files are installed as an operator would install them."""

import shutil
import ssl
import subprocess
from pathlib import Path

from runner.reader import Reader
from support.manual import blocks, until

FILES = ("ca.crt", "tls.crt", "tls.key")
NODES = (1, 2, 3)


def client_port(reader: Reader, node: int) -> int:
    return reader.port + 10 * (node - 1)


def install(reader: Reader, source: str, node: int, *files: str) -> None:
    target = reader.directory / f"host-{node}"
    target.mkdir(exist_ok=True)
    for file in files:
        shutil.copy(reader.directory / source / file, target)


def serve(reader: Reader, node: int, members: tuple[int, ...], security: str | None = None) -> subprocess.Popen:
    """Starts a node with the page's [tls] and [auth] settings, or with `security` in their place."""
    host = reader.directory / f"host-{node}"
    port = client_port(reader, node)
    listed = [f'{{ address = "127.0.0.1:{client_port(reader, n) + 1}", region = "r", zone = "z{n}" }}' for n in members]
    if security is None:
        # Authentication is the default only beyond loopback.
        security = blocks("security.md", "Set up TLS", "toml")[0] + "required = true\n"

    host.mkdir(exist_ok=True)
    (host / "node.toml").write_text(f"""
        [cluster]
        name = "prod"
        vnodes = 16
        initial_members = [{", ".join(listed)}]
        [node]
        data_dir = "data"
        region = "r"
        zone = "z{node}"
        client_address = "127.0.0.1:{port}"
        peer_address = "127.0.0.1:{port + 1}"
        http_address = "127.0.0.1:{port + 2}"
        {security.replace("/etc/trefoil/tls", str(host))}""")
    return reader.start(f"exec trefoild serve --config {host}/node.toml", f"node-{node}.log")


def until_presents(reader: Reader, node: int, certificate: Path) -> None:
    address = ("127.0.0.1", client_port(reader, node) + 2)
    expected = certificate.read_text().split()
    until(f"node {node} presents {certificate}", lambda: ssl.get_server_certificate(address).split() == expected)


def until_accepted(reader: Reader, client: str, nodes: tuple[int, ...] = NODES) -> None:
    for node in nodes:
        reader.until_prints(f"trefoil --tls-dir {client} --coordinator {node} role list", r"^role +login")


def until_refused(reader: Reader, client: str, reason: str) -> None:
    until(f"{client} is refused", lambda: reader.attempt(f"trefoil --tls-dir {client} status")[0] != 0)
    reader.until_prints("cat node-1.log", f"refused a connection.*{reason}")


def scenario_life_of_the_certificates(reader: Reader) -> None:
    reader.follow("Set up TLS", block=0)
    for node in NODES:
        install(reader, f"certs/node-{node}", node, *FILES)
        serve(reader, node, NODES)
    until_accepted(reader, "certs/admin")

    reader.follow("Set up TLS", block=1)
    reader.follow("What is verified", eventually=True)
    until_accepted(reader, "certs/reporting")

    renew(reader)
    revoke(reader)
    replace_key(reader)
    rotate(reader)


def renew(reader: Reader) -> None:
    reader.follow("Renew certificates")
    for node in NODES:
        reader.run(f"cmp certs/node-{node}/tls.crt host-{node}/tls.crt", status=1)
        install(reader, f"certs/node-{node}", node, "tls.crt")
        until_presents(reader, node, reader.directory / f"certs/node-{node}/tls.crt")


def revoke(reader: Reader) -> None:
    heading = "Revoke a certificate"
    reader.follow(heading, block=0)
    until_refused(reader, "certs/reporting", "revoked")

    reader.run("mv certs/reporting leaked; trefoil certs client reporting")
    until_accepted(reader, "certs/reporting")
    assert "client reporting" in reader.follow(heading, only="certs list")

    reader.follow(heading, only="revoke --role")
    reader.run("trefoil --tls-dir certs/reporting --connect-wait 0 role list", status=1)

    for _ in range(2):
        reader.follow(heading, only="reinstate")
    until_accepted(reader, "certs/reporting")
    reader.run("trefoil --tls-dir leaked --connect-wait 0 role list", status=1)


def replace_key(reader: Reader) -> None:
    reader.follow("Replace a node's key", block=0)
    assert "--force" in reader.run("trefoil certs revoke old-node-1", status=1)

    install(reader, "certs/node-1", 1, *FILES)
    until_presents(reader, 1, reader.directory / "certs/node-1/tls.crt")
    reader.follow("Replace a node's key", block=1)
    until_accepted(reader, "certs/admin")


def rotate(reader: Reader) -> None:
    reader.follow("Rotate the CA")
    reader.run("for holder in host-? certs/admin new/admin; do cp both.crt $holder/ca.crt; done")
    until_accepted(reader, "new/admin")

    for node in NODES:
        install(reader, f"new/node-{node}", node, "tls.crt", "tls.key")
        until_presents(reader, node, reader.directory / f"new/node-{node}/tls.crt")
    until_accepted(reader, "certs/admin")

    reader.run("for holder in host-? new/admin; do cp new/ca/ca.crt $holder; done")
    until_refused(reader, "certs/admin", "unknown_ca")
    reader.run("trefoil --tls-dir new/admin role create rotated")


def scenario_joining(reader: Reader) -> None:
    reader.follow("Set up TLS", block=0)
    install(reader, "certs/node-1", 1, *FILES)
    serve(reader, 1, (1,))
    until_accepted(reader, "certs/admin", (1,))

    reader.follow("Certificates of joining nodes")
    install(reader, "certs", 1, "issuer.pem")
    reader.until_prints("trefoil --tls-dir certs/admin token create > token && echo written", "^written")

    addresses = "--client-address 127.0.0.1:9450 --peer-address 127.0.0.1:9451 --http-address 127.0.0.1:9452"
    join = "trefoild serve --join 127.0.0.1:9440 --token-file token --zone z1 --data-dir joined --cql-address none"
    reader.start(join, "node-2.log", addresses)
    reader.until_prints("trefoil --tls-dir certs/admin certs list", r"^node 2 .* installed")


def scenario_own_ca(reader: Reader) -> None:
    issue = "openssl req -x509 -newkey ed25519 -noenc"
    reader.run(f"""
        {issue} -subj /CN=root -keyout root.key -out root.crt
        {issue} -subj /CN=issuing -keyout issuing.key -out issuing.crt -CA root.crt -CAkey root.key
        mkdir admin
        {issue} -subj /CN=admin -keyout admin/tls.key -out admin/tls.crt -CA root.crt -CAkey root.key \
            -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth
        cp root.crt admin/ca.crt
        echo nodes.prod > admin/server-name""")

    reader.follow("Use your own CA")
    install(reader, ".", 1, *FILES)
    serve(reader, 1, (1,))
    until_accepted(reader, "admin", (1,))
