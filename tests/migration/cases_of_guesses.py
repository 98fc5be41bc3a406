"""Cases in which CQL hides something from the copy: row markers, their TTLs, and the IDs of list elements."""

from case import TTL_S, case, equal, refused
from cassandra import InvalidRequest

BLOCKED = [
    f"CREATE TABLE $.blocked (ip text PRIMARY KEY) WITH default_time_to_live = {TTL_S}",
    "INSERT INTO $.blocked (ip) VALUES ('x') USING TTL 0",
]
EXPIRING = [
    "CREATE TABLE $.invites (team int, who text, PRIMARY KEY (team, who))",
    "CREATE TABLE $.codes (id int PRIMARY KEY, code text)",
    f"INSERT INTO $.invites (team, who) VALUES (1, 'bo') USING TTL {TTL_S}",
    f"INSERT INTO $.codes (id, code) VALUES (1, 'c') USING TTL {TTL_S}",
]
FLAGS = ["CREATE TABLE $.flags (id int PRIMARY KEY, why text)", "UPDATE $.flags SET why = 'spam' WHERE id = 1"]
DOC = "CREATE TABLE $.doc (id int PRIMARY KEY, rev int, lines list<text>)"
OLD_DOC = "INSERT INTO $.doc (id, rev, lines) VALUES (1, 7, ['old', 'older']) USING TIMESTAMP 7"
LINES = "SELECT lines FROM $.doc"


def counted(app, reports, **kinds):
    """Each command of a move has counted the only row of each table under these kinds."""
    expected = {f"{app.name}.{table}": dict.fromkeys(names, 1) for table, names in kinds.items()}
    for report in reports:
        equal(report.guesses(), expected)

    *_, compared = reports
    [verdict] = compared.having("equal")
    equal((verdict["guessed"], verdict["guesses"]), (len(kinds), expected))
    equal({line["table"]: dict.fromkeys(line["guessed"], 1) for line in compared.having("key")}, expected)


@case
def permanent_rows_outlive_ttls(app):
    app.in_source(
        *BLOCKED,
        "CREATE TABLE $.seats (id int PRIMARY KEY, holder text)",
        "INSERT INTO $.seats (id) VALUES (1)",
        f"UPDATE $.seats USING TTL {TTL_S} SET holder = 'ann' WHERE id = 1",
    )
    reports = app.move()
    app.in_both("SELECT * FROM $.seats", [(1, "ann")])
    app.in_both("INSERT INTO $.blocked (ip) VALUES ('last')")
    yield

    app.until_expired("SELECT ip FROM $.blocked WHERE ip = 'last'", app.source, app.target)
    app.until_expired("SELECT holder FROM $.seats", app.source, app.target)
    app.in_both("SELECT * FROM $.seats", [(1, None)])
    app.in_both("SELECT * FROM $.blocked", [("x",)])
    app.in_both("UPDATE $.seats USING TTL 60 SET holder = 'bo' WHERE id = 1 IF EXISTS", [(True,)])
    counted(app, reports, seats=["kept"], blocked=["kept"])


@case
def correction_restores_a_row_that_a_guess_let_expire(app):
    app.in_source(*BLOCKED)
    reports = app.move("--unknown-ttl", "row")
    yield

    app.until_expired("SELECT * FROM $.blocked", app.target)
    equal(app.correct(), [("blocked", {"ip": "x"}, "missing")])
    app.in_both("SELECT * FROM $.blocked", [("x",)])
    counted(app, reports, blocked=["expiring"])
    equal(app.compare().guesses(), {app.named("$.blocked"): {"kept": 1}})


@case
def expiring_rows_are_kept_and_counted(app):
    app.in_source(*EXPIRING)
    reports = app.move()
    yield

    app.until_expired("SELECT code FROM $.codes", app.source, app.target)
    equal(app.in_source("SELECT * FROM $.invites"), [])
    equal(app.in_target("SELECT * FROM $.invites"), [(1, "bo")])
    counted(app, reports, invites=["kept"], codes=["kept"])
    equal(app.correct(), [("codes", {"id": 1}, "surplus"), ("invites", {"team": 1, "who": "bo"}, "surplus")])


@case
def rows_expire_by_the_options_of_their_table(app):
    app.in_source(*BLOCKED, *EXPIRING)
    reports = app.move("--unknown-ttl", f"$.invites={TTL_S}", "--row-markers", "$.codes=cells")
    app.in_both("SELECT * FROM $.invites", [(1, "bo")])
    app.in_both("SELECT * FROM $.codes", [(1, "c")])
    yield

    for table in ["invites", "codes"]:
        app.until_expired(f"SELECT * FROM $.{table}", app.source, app.target)
    app.in_both("SELECT * FROM $.blocked", [("x",)])
    counted(app, reports, invites=["expiring"], codes=["expiring"], blocked=["kept"])


@case
def an_updated_row_is_counted_as_inserted(app):
    app.in_source(*FLAGS)
    reports = app.move()
    app.in_both("DELETE why FROM $.flags WHERE id = 1")
    equal(app.execute("SELECT * FROM $.flags", app.source, app.target), [[], [(1, None)]])
    counted(app, reports, flags=["inserted"])


@case
def a_row_without_a_marker_ends_with_its_cells(app):
    app.in_source(*FLAGS)
    reports = app.move("--row-markers", "$.flags=none")
    app.in_both("DELETE why FROM $.flags WHERE id = 1")
    app.in_both("SELECT * FROM $.flags", [])
    app.in_both("INSERT INTO $.flags (id, why) VALUES (1, 'again') IF NOT EXISTS", [(True,)])
    counted(app, reports, flags=["updated"])


@case
def list_changes_in_cassandra_alone_arrive(app):
    app.in_source(
        "CREATE TABLE $.todo (id int PRIMARY KEY, items list<text>)",
        "INSERT INTO $.todo (id, items) VALUES (1, ['a', 'b', 'c'])",
    )
    app.copy_schema()
    change = "UPDATE $.todo SET items[1] = 'B' WHERE id = 1"
    equal([line["needs_pause"] for line in app.check_statements(f"{change};").having("needs_pause")], [True])
    refused(InvalidRequest, app.in_target, change)

    app.in_source(change)
    app.move()
    app.in_both("SELECT items FROM $.todo", [(["a", "B", "c"],)])

    app.in_source("UPDATE $.todo SET items = items - ['a'] WHERE id = 1")
    equal(app.correct(), [("todo", {"id": 1}, "value")])
    app.in_both("UPDATE $.todo SET items[1] = 'C' WHERE id = 1")
    app.in_both("SELECT items FROM $.todo", [(["B", "C"],)])


def overwrite(app, version, expected):
    app.in_both(f"UPDATE $.doc USING TIMESTAMP {version} SET rev = 0, lines = ['new'] WHERE id = 1")
    app.in_both(LINES, [(expected,)])


@case
def the_next_version_replaces_a_list(app):
    app.in_source(DOC, OLD_DOC)
    reports = app.move()
    overwrite(app, 8, ["new"])
    counted(app, reports, doc=["inserted", "list"])


@case
def a_stale_version_leaves_a_list(app):
    app.in_source(DOC, OLD_DOC)
    app.move()
    overwrite(app, 6, ["old", "older"])


@case
def a_list_at_the_highest_timestamp_arrives(app):
    app.in_source(DOC, f"INSERT INTO $.doc (id, rev, lines) VALUES (1, 7, ['last']) USING TIMESTAMP {2**63 - 1}")
    app.copy_schema()
    app.in_target("ALTER TABLE $.doc WITH purge_by = 'deletion_time'")
    app.move()
    app.in_both(LINES, [(["last"],)])


@case
def a_second_copy_leaves_a_list(app):
    app.in_source(DOC, OLD_DOC)
    for _ in range(2):
        app.move()
        app.in_both(LINES, [(["old", "older"],)])
    overwrite(app, 8, ["new"])


@case
def a_dual_written_list_is_not_doubled(app):
    app.in_source(DOC)
    app.copy_schema()
    app.in_both(OLD_DOC)
    app.move()
    app.in_both(LINES, [(["old", "older"],)])
    overwrite(app, 8, ["new"])


@case
def a_dual_written_append_is_not_doubled(app):
    app.in_source(DOC, OLD_DOC)
    app.copy_schema()
    app.in_both("UPDATE $.doc USING TIMESTAMP 8 SET lines = lines + ['more'] WHERE id = 1")
    app.move()
    app.in_both(LINES, [(["old", "older", "more"],)])
    overwrite(app, 9, ["new"])
