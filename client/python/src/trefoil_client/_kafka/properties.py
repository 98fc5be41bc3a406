"""The properties of librdkafka: the user's, the exporter's own, and the hiding of secrets among them."""

import logging
import re
from pathlib import Path
from typing import Any

from .errors import ExportError

DEFAULTS = {
    "client.id": "trefoil-kafka",
    "compression.type": "lz4",
    "enable.metrics.push": "false",
    "linger.ms": "20",
    "log_level": "4",
}
MSK_IAM = {"security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER"}
# The exporter's guarantees depend on these.
RESERVED = {
    "acks", "allow.auto.create.topics", "auto.offset.reset", "delivery.report.only.error", "enable.auto.commit",
    "enable.idempotence", "enable.partition.eof", "group.id", "isolation.level", "partitioner", "request.required.acks",
}  # fmt: skip
NAME = re.compile(r"[a-z][a-z0-9_.]*")
SECRET_NAME = re.compile(r"password|passphrase|secret|key\.pem|jaas|oauthbearer\.(config|extensions)|user\.info")
HIDDEN = "[hidden]"


class Properties(logging.Filter):
    """What the user has set. As a filter, it removes the secrets from a log."""

    def __init__(self, brokers: str | None, file: Path | None, assignments: list[str], msk_region: str | None) -> None:
        super().__init__()
        self.msk_region = msk_region
        self._values: dict[str, str] = dict(MSK_IAM) if msk_region else {}
        for number, line in enumerate(_lines(file) if file else [], 1):
            if line.strip() and not line.lstrip().startswith("#"):
                self._set(line, f"line {number} of {file}")
        for number, assignment in enumerate(assignments, 1):
            self._set(assignment, f"-X number {number}")

        if msk_region and {self.get("sasl.mechanism"), self.get("sasl.mechanisms")} - {None, "OAUTHBEARER"}:
            raise ExportError("--msk-iam needs the SASL mechanism OAUTHBEARER; remove that property")

        if brokers:
            self._values["bootstrap.servers"] = brokers
        if not self._values.get("bootstrap.servers"):
            raise ExportError("no broker is named; pass --brokers HOST:PORT, or set bootstrap.servers")

    def get(self, name: str) -> str | None:
        return self._values.get(name)

    def merged(self, defaults: dict[str, Any], fixed: dict[str, Any]) -> dict[str, Any]:
        return DEFAULTS | defaults | self._values | fixed

    def hide(self, text: str) -> str:
        secrets = [value for name, value in self._values.items() if value and SECRET_NAME.search(name)]
        for secret in sorted(secrets, key=len, reverse=True):
            text = text.replace(secret, HIDDEN)
        return text

    def filter(self, record: logging.LogRecord) -> bool:
        record.msg = self.hide(record.getMessage())
        record.args = None
        return True

    def _set(self, assignment: str, place: str) -> None:
        """An error never quotes the text, which may be a secret."""
        name, equals, value = (part.strip() for part in assignment.partition("="))
        if not equals or not NAME.fullmatch(name):
            raise ExportError(f"{place} is not of the form property=value")
        if name.removeprefix("topic.") in RESERVED:
            raise ExportError(f"{place} sets {name}, which trefoil-kafka must choose itself; remove it")
        self._values[name] = value


def _lines(file: Path) -> list[str]:
    try:
        return file.read_text("utf-8-sig").splitlines()
    except OSError as error:
        raise ExportError(f"cannot read {file}: {error.strerror}; check --kafka-config") from None
    except UnicodeError:
        raise ExportError(f"{file} is not UTF-8 text; check --kafka-config") from None
