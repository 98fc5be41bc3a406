"""`trefoil cql` runs scripts, and `trefoil shell` works on a real terminal."""

import json
import os
import re
import shlex
import signal
import subprocess

from support.cql_cluster import HOST, dev
from support.manual import BINARIES, until
from support.terminal import terminal

SCRIPT = """-- it's a comment; not a statement
CREATE KEYSPACE IF NOT EXISTS shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1};
USE shop;
CONSISTENCY QUORUM
CREATE TABLE IF NOT EXISTS notes (
    book int, page int, /* a ; and a ' */ "Text" text, tags set<text>, // more
    PRIMARY KEY (book, page)
);
BEGIN UNLOGGED BATCH
    INSERT INTO notes (book, page, "Text") VALUES (1, 1, $$it's; -- Zoë$$);
    INSERT INTO notes (book, page, tags) VALUES (1, 20, {'a;', 'b''s'});
APPLY BATCH;;
SELECT page, "Text", tags FROM notes WHERE book = 1
"""
NOTES = [{"page": 1, "Text": "it's; -- Zoë", "tags": None}, {"page": 20, "Text": None, "tags": ["a;", "b's"]}]
TABLE = """\
page  Text          tags
   1  it's; -- Zoë  null
  20  null          {'a;', 'b''s'}
"""
HOSTILE = "\x1b]0;title\x07\x9b2J\u202e\nx"
# More than one page of a script.
MANY = 5_050
PROMPT = r"\ntrefoil(:\w+)?> $"


def command(cluster, *arguments):
    return [BINARIES / "trefoil", "--endpoint", f"{HOST}:{cluster.port}", *arguments]


def run(cluster, *arguments, stdin=b"", code=0):
    """The standard output and the standard error of a command."""
    done = subprocess.run(command(cluster, *arguments), input=stdin, capture_output=True, timeout=300)
    assert done.returncode == code, done
    return done.stdout.decode(), done.stderr.decode()


def rows(cluster, *arguments, **options):
    return [json.loads(line) for line in run(cluster, "--json", *arguments, **options)[0].split("\n")[:-1]]


def scripts(cluster):
    path = cluster.directory / "script.cql"
    for encoding, line_end in [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-8", "\r")]:
        path.write_text(SCRIPT, encoding, newline=line_end)
        assert rows(cluster, "cql", "-f", path) == NOTES, (encoding, line_end)
    assert run(cluster, "shell", stdin=SCRIPT.encode())[0] == TABLE

    schema = run(cluster, "cql", "DESCRIBE KEYSPACE shop")[0]
    assert run(cluster, "cql", stdin=f"DROP KEYSPACE shop; {schema} DESCRIBE shop".encode())[0] == schema

    insert = 'INSERT INTO notes (book, page, "Text") VALUES (2, {}, {});'
    batches = ("".join(insert.format(page, "null") for page in range(at, at + 50)) for at in range(0, MANY, 50))
    load = "".join(f"BEGIN UNLOGGED BATCH {batch} APPLY BATCH;" for batch in batches)
    run(cluster, "cql", "-k", "shop", stdin=(load + insert.format(0, f"'{HOSTILE}'")).encode())
    found = rows(cluster, "cql", 'SELECT page, "Text" FROM shop.notes WHERE book = 2')
    assert [row["page"] for row in found] == list(range(MANY)) and found[0]["Text"] == HOSTILE


def failures(cluster):
    first, last = (f"INSERT INTO shop.notes (book, page) VALUES (3, {page});" for page in (1, 2))
    written = "SELECT page FROM shop.notes WHERE book = 3"
    error = run(cluster, "cql", stdin=f"{first}\r\nSELECT 'open; {last}".encode(), code=1)[1]
    assert "line 2" in error and "no closing '" in error, error
    error = run(cluster, "cql", stdin=f"{first}\n\n-- Zoë".encode("latin-1"), code=1)[1]
    assert "line 3 is not valid UTF-8" in error, error
    assert rows(cluster, "cql", written) == []

    error = run(cluster, "cql", "--json", stdin=f"{first}\n\nSELECT nope FROM shop.notes; {last}".encode(), code=1)[1]
    assert re.search("line 3.*nope.*1 statement ran before it", json.loads(error)["error"]), error
    assert rows(cluster, "cql", written) == [{"page": 1}]
    assert "nowhere" in run(cluster, "cql", "-k", "nowhere", written, code=1)[1]
    # One node cannot serve this level, so the error shows that the level was sent.
    error = run(cluster, "cql", "--json", f"CONSISTENCY THREE; {written}", code=1)[1]
    assert "THREE" in json.loads(error)["error"], error


def enter(shell, keys, awaited=PROMPT):
    """Types a line, and returns the screen's text up to the next prompt."""
    shell.type(keys + "\r")
    return shell.expect(awaited)


def complete(shell, keys, completed):
    """Types the keys, then Tab. It is pressed again if the shell gets no names in time."""
    shell.type(keys)
    until(f"Tab completes {completed!r}", lambda: shell.type("\t") or completed in shell.unread(wait_s=1))


def editing(shell):
    complete(shell, "use sho", "use shop")
    assert enter(shell, ";").endswith("trefoil:shop> ")
    complete(shell, "sel\t page FROM not", "select page FROM notes")
    enter(shell, "", awaited=r"\n +\.\.\.> $")
    complete(shell, "WHERE boo", "WHERE book")
    assert "(1 row)" in enter(shell, " = 3;")
    assert "(1 row)" in enter(shell, "\x1b[A"), "the history has the whole statement"

    enter(shell, "DROP TABLE notes", awaited=r"\.\.\.> $")
    shell.type("\x03")
    shell.expect(PROMPT)
    assert "error:" in enter(shell, "SELEKT 1;")
    enter(shell, "CREATE TABLE fresh (k int PRIMARY KEY);")
    complete(shell, "SELECT * FROM fre", "FROM fresh")
    assert "(0 rows)" in enter(shell, ";")
    assert "(1 row)" in enter(shell, "\x12book ="), "Ctrl-R finds the earlier statement"
    assert "(1 row)" in enter(shell, "\x1b[200~SELECT\tpage\rFROM notes WHERE book = 3;\x1b[201~")

    assert "\\u001b]0;title" in enter(shell, "SELECT * FROM notes WHERE book = 2 LIMIT 1;")
    assert not any(text.encode() in shell.written for text in ["\x1b]", "\x9b", "\u202e"])
    enter(shell, "EXPAND ON")
    assert "@ row 1\npage  1\n" in enter(shell, "SELECT page FROM notes WHERE book = 3;")
    enter(shell, "EXPAND OFF")


def paging(shell):
    more = r"\n-- more.*: $"
    enter(shell, "PAGING 3")
    assert "\npage\n   0\n   1\n   2\n--" in enter(shell, "SELECT page FROM notes WHERE book = 2;", awaited=more)
    assert "\npage\n   3\n   4\n   5\n--" in enter(shell, "", awaited=more)
    assert "stopped after 6 rows" in enter(shell, "q")


def cancelling(cluster, shell):
    os.kill(cluster.pid(1), signal.SIGSTOP)
    try:
        enter(shell, "INSERT INTO fresh (k) VALUES (1);", awaited=r"\(1\);\n")

        def is_cancelled():
            if not shell.is_raw():
                shell.type("\x03")
            return "cancelled" in shell.unread(wait_s=1)

        until("Ctrl-C cancels the statement", is_cancelled)
    finally:
        os.kill(cluster.pid(1), signal.SIGCONT)
    assert "may have been applied" in shell.expect(PROMPT)
    enter(shell, "SELECT * FROM notes WHERE book = 3;", awaited=r"\(1 row\)" + PROMPT)


def interactive(cluster):
    home = cluster.directory / "home"
    home.mkdir()
    with terminal(command(cluster, "shell"), HOME=str(home)) as shell:
        shell.expect(PROMPT)
        editing(shell)
        paging(shell)
        cancelling(cluster, shell)
        enter(shell, "CREATE ROLE ann WITH LOGIN = true AND PASSWORD =", awaited=r"\.\.\.> $")
        assert "error" not in enter(shell, "'correct horse';")
        enter(shell, "ALTER ROLE ann WITH PASWORD = 'correct horse';")
        shell.type("\x04")
        assert shell.exit_code() == 0 and not shell.is_raw()

    history = home / ".trefoil_history"
    assert "horse" not in history.read_text() and history.stat().st_mode & 0o777 == 0o600
    with terminal(command(cluster, "shell", "-k", "shop"), HOME=str(home)) as shell:
        shell.expect(PROMPT)
        assert "(1 row)" in enter(shell, "\x1b[A"), "the history outlives the shell"
        shell.type("exit\r")
        assert shell.exit_code() == 0


def suspending(cluster):
    with terminal(["bash", "--norc", "--noediting"], PS1="bash$ ", HISTFILE="") as shell:
        shell.expect(r"bash\$ ")
        enter(shell, shlex.join(map(str, command(cluster, "shell", "--no-history"))))
        shell.type("sel\x1a")
        shell.expect(r"(?s)Stopped.*bash\$ ")
        enter(shell, "fg", awaited=r"trefoil> sel$")
        assert shell.is_raw()


def main():
    with dev("--zones", "1") as cluster:
        scripts(cluster)
        failures(cluster)
        interactive(cluster)
        suspending(cluster)
    print(json.dumps({"checks": "passed"}))


if __name__ == "__main__":
    main()
