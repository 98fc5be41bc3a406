"""The command line of `trefoil-kafka`."""

import argparse
import contextlib
import importlib.util
import logging
import os
import re
import signal
import sqlite3
import sys
from collections.abc import Sequence
from pathlib import Path

from .._client import Client, connect
from ..errors import Error
from .errors import LOG, ExportError
from .export import Export
from .formats import FORMATS
from .properties import Properties
from .settings import RECEIPTS_SUFFIX, STATIC_SUFFIX, Settings
from .source import Source
from .state import State, explain

TOPIC_CHARACTERS_MAX = 249 - len(RECEIPTS_SUFFIX)
DESCRIPTION = "Keep a compacted Kafka topic equal to a Trefoil table, which needs the option changes_kept_s."
EPILOG = """\
It can be killed at any time. It exits with 1 after an error, so run it under a supervisor. docs/kafka.md is the manual.
Example: trefoil-kafka demo.flights --brokers 127.0.0.1:9092 --topic flights --state flights.state"""


def _table(text: str) -> str:
    if not re.fullmatch(r"[^.]+\.[^.]+", text):
        raise argparse.ArgumentTypeError("write the table with its keyspace, like demo.flights")
    return text


def _topic(text: str) -> str:
    if not re.fullmatch(rf"[\w.-]{{1,{TOPIC_CHARACTERS_MAX}}}", text, re.ASCII):
        raise argparse.ArgumentTypeError(f"use up to {TOPIC_CHARACTERS_MAX} letters, digits, dots, dashes and _")
    return text


def _part(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"(\d{1,9})/(\d{1,9})", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError("write I/N with I from 1 to N, like 2/8")
    return int(match[1]), int(match[2])


def _region(text: str) -> str:
    if not re.fullmatch(r"[a-z]+(-[a-z]+)+-\d+", text):
        raise argparse.ArgumentTypeError("name the AWS region of the brokers, like eu-west-1")
    return text


def _names(text: str) -> list[str]:
    return sorted({name.strip() for name in text.split(",")} - {""})


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("trefoil-kafka", description=DESCRIPTION, epilog=EPILOG, allow_abbrev=False)
    add = parser.add_argument
    add("table", metavar="KS.TABLE", type=_table, help="the table")
    add("--topic", required=True, type=_topic, help=f"created if it is missing; static rows go to TOPIC{STATIC_SUFFIX}")
    add("--state", required=True, type=Path, metavar="FILE", help="this part's state; rebuilt if it is missing")
    add("--format", choices=FORMATS, default="flat", help="plain JSON (the default), or with Kafka Connect's schema")
    add("--columns", type=_names, metavar="A,B", help="export only these columns besides the primary key")
    add("--skip-oversized", action="store_true", help="leave out rows that exceed a message, instead of stopping")
    add("--take-over", action="store_true", help="replace the rows that another cluster has exported to the topic")
    add("--part", type=_part, default=(1, 1), metavar="I/N", help="export one of N shares of the table, like 2/8")
    add("--consumer", default="kafka", metavar="NAME", help="the name in Trefoil's status and metrics [default: kafka]")
    add("--until-caught-up", action="store_true", help="exit once the topic has this part's earlier writes")

    add = parser.add_argument_group("Kafka").add_argument
    add("--brokers", metavar="HOST:PORT", help="the brokers to contact first, separated by commas")
    add("--kafka-config", type=Path, metavar="FILE", help="librdkafka's properties, one NAME=VALUE per line")
    add("-X", dest="properties", action="append", default=[], metavar="NAME=VALUE", help="one more property")
    add("--msk-iam", type=_region, metavar="REGION", help="log in to Amazon MSK with IAM; needs the extra [msk]")

    group = parser.add_argument_group("Trefoil")
    for name, value, meaning in [
        ("endpoint", "HOST:PORT", "the nodes to contact first, separated by commas [default: 127.0.0.1:9440]"),
        ("local-region", "REGION", "the region to follow [default: that of the first endpoint]"),
        ("tls-dir", "DIR", "connect with TLS, using ca.crt and, if present, tls.crt, tls.key and server-name"),
        ("tls-server-name", "NAME", "the name that node certificates must have"),
        ("user", "ROLE", "log in as this role, with the password from --password-file or TREFOIL_PASSWORD"),
        ("password-file", "FILE", "a file whose first line is the password"),
    ]:
        variable = f"TREFOIL_{name.upper().replace('-', '_')}"
        default = os.environ.get(variable) or None
        group.add_argument(f"--{name}", metavar=value, default=default, help=f"{meaning} [env: {variable}]")

    variable = "TREFOIL_ALLOW_PLAINTEXT_PASSWORD"
    is_allowed = os.environ.get(variable, "").lower() in ("1", "true", "yes", "on")
    meaning = f"send the password to other hosts even without TLS [env: {variable}]"
    group.add_argument("--allow-plaintext-password", action="store_true", default=is_allowed, help=meaning)
    return parser


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = _parser()
    options, unknown = parser.parse_known_args(arguments)
    if unknown:
        # A value may be a secret.
        name = unknown[0].partition("=")[0]
        parser.error(f"unknown option {name}" if name.startswith("--") else "unexpected argument; properties need -X")
    return options


def _password(options: argparse.Namespace) -> str | None:
    if options.user is None:
        return None
    if options.password_file is None:
        if "TREFOIL_PASSWORD" not in os.environ:
            raise ExportError("--user needs a password; pass --password-file, or set TREFOIL_PASSWORD")
        return os.environ["TREFOIL_PASSWORD"]

    try:
        return Path(options.password_file).read_text("utf-8").partition("\n")[0]
    except (OSError, UnicodeError) as error:
        cause = error.strerror if isinstance(error, OSError) else "it is not UTF-8 text"
        raise ExportError(f"cannot read the password file {options.password_file}: {cause}") from None


def _connect(options: argparse.Namespace) -> Client:
    try:
        return connect(
            options.endpoint or "127.0.0.1:9440",
            region=options.local_region,
            tls=options.tls_dir,
            server_name=options.tls_server_name,
            user=options.user,
            password=_password(options),
            allow_plaintext_password=options.allow_plaintext_password,
        )
    except Error as error:
        raise ExportError(f"cannot connect to Trefoil: {error}; check --endpoint, --tls-dir and --user") from None


def _export(options: argparse.Namespace, properties: Properties) -> None:
    if importlib.util.find_spec("confluent_kafka") is None:
        raise ExportError("the package confluent-kafka is missing; install trefoil-client with its extra [kafka]")
    from .producer import KafkaSink

    number, parts = options.part
    settings = Settings(
        table=options.table,
        topic=options.topic,
        format=options.format,
        columns=options.columns,
        part=number - 1,
        parts=parts,
        consumer=options.consumer,
        skip_oversized=options.skip_oversized,
        take_over=options.take_over,
        until_caught_up=options.until_caught_up,
    )

    try:
        with (
            contextlib.closing(State(options.state)) as state,
            _connect(options) as client,
            contextlib.closing(KafkaSink(settings, properties)) as sink,
        ):
            LOG.info("exporting part %d/%d of %s to the topic %s", number, parts, settings.table, settings.topic)
            Export(settings, Source(client, settings), state, sink).run()
    except sqlite3.Error as error:
        raise explain(error, options.state) from None


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parse(arguments)
    handler = logging.StreamHandler(sys.stderr)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s", handlers=[handler])
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    try:
        properties = Properties(options.brokers, options.kafka_config, options.properties, options.msk_iam)
        handler.addFilter(properties)
        _export(options, properties)
    except (ExportError, Error) as error:
        LOG.error("%s", error)
        return 1
    except KeyboardInterrupt:
        if options.until_caught_up:
            LOG.error("interrupted before catching up")
            return 1
    return 0
