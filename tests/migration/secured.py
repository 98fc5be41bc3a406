"""A Trefoil cluster with TLS and roles, as the target of a migration."""

import contextlib
import ssl

from cassandra.auth import PlainTextAuthProvider
from servers import SOURCE, Migrate
from support.cql_cluster import BY_CERTIFICATE, dev


class Secured:
    """Its administrator is a certificate, so every password that it accepts was set by a test."""

    def __init__(self, cluster, source):
        self.cluster, self.certificates = cluster, cluster.directory / "dev/certs/admin"
        self.migrate = Migrate(cluster, "--tls-dir", self.certificates, "--source-user", "cassandra")
        self.migrate.variables |= {"TREFOIL_SOURCE": source, "TREFOIL_SOURCE_PASSWORD": "cassandra"}

    def trefoil(self, *arguments):
        return self.cluster.trefoil("--tls-dir", self.certificates, *arguments)

    def session(self, role=None, password=None):
        """Without a role, the administrator's."""
        context = ssl.create_default_context(cafile=self.certificates / "ca.crt")
        if role is None:
            context.load_cert_chain(self.certificates / "tls.crt", self.certificates / "tls.key")
        return self.cluster.session(ssl_context=context, auth_provider=role and PlainTextAuthProvider(role, password))


@contextlib.contextmanager
def secured(zones, binaries, source=SOURCE, **variables):
    options = ["--tls", "--zones", str(zones), "--region", "datacenter1", "--vnodes", "128"]
    with dev(*options, binaries=binaries, **BY_CERTIFICATE, **variables) as cluster:
        yield Secured(cluster, source)
