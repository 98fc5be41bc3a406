"""The console's views for diagnosis in headless Chromium, on two regions with TLS, roles and hostile text.

Usage: web_console_diagnosis.py [DIRECTORY]. With a directory, it saves screenshots in both colour schemes there.
Needs `chromium` on PATH.
"""

import contextlib
import json
import re
import ssl
import sys
from pathlib import Path

from playwright.sync_api import expect
from support import cql_frames as cql
from support.console import HOSTILE, LITERAL, NAME, address, assert_inert, chromium, console, poison, run
from support.cql_cluster import HOST, dev
from support.cql_frames import Connection, sized
from support.manual import until

SCREENSHOTS = Path(sys.argv[1]) if len(sys.argv) > 1 else None
PASSWORD = "correct horse battery"
ALL = 5
SCAN = f"SELECT k FROM app.events WHERE {NAME} = ? ALLOW FILTERING"
QUEUE = "SELECT * FROM app.queue WHERE k = ? LIMIT ?"
# The views that ask all nodes, with the right that each needs.
VIEWS = {
    "Statements": "monitor",
    "Traces": None,
    "Tables": "monitor",
    "Clients": "monitor",
    "Settings": "monitor",
    "Certificates": "admin",
}


def trefoil(cluster, *arguments, **options):
    return cluster.trefoil("--tls-dir", cluster.directory / "dev/certs/admin", *arguments, **options)


def alive(cluster, *options):
    return [node["alive"] for node in json.loads(trefoil(cluster, "status", "--json", *options))["nodes"]]


def connect(cluster, node, role="oncall", driver="plain"):
    tls = ssl.create_default_context(cafile=cluster.directory / "dev/certs/admin/ca.crt")
    connection = Connection((f"127.0.0.{node}", cluster.cql_port), tls)
    options = ["CQL_VERSION", "3.0.0", "DRIVER_NAME", driver, "DRIVER_VERSION", "1.2"]
    connection.call(cql.STARTUP, b"\0\3" + b"".join(sized(text, 2) for text in options))
    assert connection.log_in(role, PASSWORD).opcode == cql.AUTH_SUCCESS
    return connection


def everywhere(connection, text, **header):
    """Runs a statement on the replicas of both regions."""
    return until(text, lambda: (found := connection.query(text, level=ALL, **header)).opcode == cql.RESULT and found)


def plant_troubles(cluster):
    """Plants a large partition, and on node 2 a filtering scan and a queue of tombstones."""
    for role, right in [("oncall", "admin"), ("watcher", "monitor"), ("nobody", None)]:
        trefoil(cluster, "role", "create", role, "--with-password", input=PASSWORD)
        if right:
            trefoil(cluster, "role", "grant", role, right)
    # A write that fails would count as an error of its table.
    for node in "12":
        until("both nodes are up", lambda node=node: alive(cluster, "--coordinator", node) == [True, True])
    us, eu = connect(cluster, 1), connect(cluster, 2)
    us.must(
        "CREATE KEYSPACE app WITH replication = {'class': 'NetworkTopologyStrategy', 'us': 1, 'eu': 1}",
        f"CREATE TABLE app.events (k text, c int, {NAME} text, PRIMARY KEY (k, c))",
        "CREATE TABLE app.queue (k int, c int, PRIMARY KEY (k, c))",
    )
    for statements in [
        [f"INSERT INTO app.events (k, c, {NAME}) VALUES ({LITERAL}, {c}, '{'x' * 500}')" for c in range(200)],
        [f"DELETE FROM app.queue WHERE k = 1 AND c = {c}" for c in range(1200)],
    ]:
        everywhere(us, f"BEGIN UNLOGGED BATCH {'; '.join(statements)} APPLY BATCH")
    eu.must(SCAN.replace("?", "'secret'"), QUEUE.replace("?", "1"))
    for _ in range(20):
        us.must("SELECT c FROM app.events WHERE k = 'none'")


@contextlib.contextmanager
def visit(browser, cluster, role="oncall"):
    options = {"ignore_https_errors": True, "http_credentials": {"username": role, "password": PASSWORD}}
    with console(browser, address(cluster, scheme="https"), **options) as page:
        yield page


def open_view(page, name):
    """Opens a tab by keyboard, waits for its answer, and returns it."""
    expect(page.locator("nav [aria-current]"), "the page has started").to_be_visible()
    page.get_by_role("navigation").get_by_role("link", name=name).press("Enter")
    view = page.locator(f"#{name.lower()}")
    expect(view).to_be_focused()
    expect(view.get_by_role("status")).to_contain_text("As of")
    return view


def look(page, name):
    """Checks that the page is inert and no wider than its window."""
    assert_inert(page)
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{name} is too wide"
    for scheme in ["dark", "light"] if SCREENSHOTS else []:
        page.emulate_media(color_scheme=scheme)
        page.screenshot(path=SCREENSHOTS / f"{name}-{scheme}.png")


def rows(view, table=0):
    return view.locator("table").nth(table).locator("tbody tr")


def statements_of_both_regions_are_ranked(page, cluster):
    view = open_view(page, "Statements")
    look(page, "statements")
    for heading, table, texts in [
        ("Read per returned", "APP.EVENTS", [SCAN, "reads many rows"]),
        ("Tombstones", "", [QUEUE, "many tombstones"]),
        ("Calls", "", ["SELECT c FROM app.events WHERE k = ?"]),
    ]:
        view.get_by_role("button", name=heading).press("Enter")
        expect(view.get_by_role("button", name=heading)).to_be_focused()
        expect(view.locator("th[aria-sort]")).to_have_text(heading)
        view.get_by_label("Filter").fill(table)
        for text in texts:
            expect(rows(view).first).to_contain_text(text)
    expect(view).not_to_contain_text("secret")
    with page.expect_response(lambda response: "/statements" in response.url) as answer:
        view.get_by_label("Of the last").select_option("6 hours")
    assert answer.value.json()["since_s"] == 21600
    # The address has the state of the form.
    view.get_by_label("Filter").fill("</td>\" = ? ALLOW")
    page.reload()
    expect(rows(view)).to_contain_text([SCAN])
    expect(rows(view)).to_have_count(1)
    expect(view.get_by_label("Of the last")).to_have_value("21600")


def a_large_partition_leads_to_its_replicas(page, cluster):
    view = open_view(page, "Tables")
    expect(rows(view)).to_have_text([re.compile("app.queue *many tombstones"), re.compile("app.events")])
    expect(rows(view, 1).locator("code")).to_have_text([f"k = {HOSTILE}"])
    look(page, "tables")
    rows(view).get_by_role("link", name="app.events").press("Enter")
    expect(rows(view)).to_have_count(1)
    token = rows(view, 1).locator("td").nth(4).inner_text()
    rows(view, 1).get_by_role("link", name="Replicas").press("Enter")
    view = page.locator("#replicas")
    expect(view).to_contain_text(f"Token {token},")
    assert sorted(rows(view).locator("td:nth-child(2)").all_inner_texts()) == ["eu", "us"]
    assert json.loads(view.get_by_label("Partition key").input_value()) == {"k": HOSTILE}
    look(page, "replicas")
    view.get_by_label("Partition key").fill(json.dumps({HOSTILE[:20]: 1}))
    view.get_by_label("Partition key").press("Enter")
    expect(view.locator(".notice.bad")).to_contain_text(HOSTILE[:20])
    page.go_back()
    expect(rows(page.locator("#tables"))).to_have_text([re.compile("app.events")])


def a_trace_shows_the_steps_of_both_regions(page, cluster):
    everywhere(connect(cluster, 2), SCAN.replace("?", "'secret'"), flags=2)
    view = open_view(page, "Traces")
    expect(rows(view)).to_have_text([re.compile(r"2\s\(eu/a\)ALLoncall")])
    look(page, "traces")
    view.get_by_role("link", name=SCAN).press("Enter")
    expect(view.locator("h3")).to_have_text(SCAN)
    expect(rows(view).filter(has_text="Answering after").first).to_contain_text("1 (us/a)")
    expect(view.get_by_text("longest wait")).to_have_count(1)
    look(page, "trace")
    for wrong, message in [("00000000-0000-1000-8000-000000000001", "there is no trace"), ("../cql", "is a UUID")]:
        view.get_by_label("Trace ID").fill(wrong)
        view.get_by_label("Trace ID").press("Enter")
        expect(view.locator(".notice.bad")).to_contain_text(message)


def the_explorer_traces_a_statement(page, cluster):
    page.get_by_role("link", name="Data").click()
    page.get_by_label("Trace", exact=True).check()
    # There are only two replicas.
    for level, step in [("ALL", "Reading app.queue at ALL"), ("THREE", "Failed: ")]:
        page.get_by_label("Consistency").select_option(level)
        run(page, QUEUE.replace("?", "2"))
        look(page, "explorer")
        page.get_by_role("link", name="Show the trace").click()
        expect(page.locator("#traces h3")).to_have_text(QUEUE)
        expect(page.locator("#traces table")).to_contain_text(step)
        page.go_back()
    # The failure comes before the slower traces.
    expect(rows(open_view(page, "Traces")).first).to_contain_text("failed")


def clients_are_found_by_role_and_address(page, cluster):
    connections = [connect(cluster, 1), connect(cluster, 2, "watcher", HOSTILE)]
    connections[0].must(*["SELECT rack FROM system.local"] * 50)
    view = open_view(page, "Clients")
    expect(rows(view).first).to_contain_text("oncallplain 1.2cql v4, TLS1 (us/a)50")
    look(page, "clients")
    view.get_by_label("Role").fill("watcher")
    view.get_by_label("Role").press("Enter")
    expect(rows(view)).to_have_count(1)
    expect(rows(view)).to_contain_text(f"watcher{HOSTILE} 1.2cql v4, TLS2 (eu/a)")
    for given, message in [("127.9.9.9", "no such connection"), (f"{HOST}:1", "an IP address without a port")]:
        view.get_by_label("IP address").fill(given)
        view.get_by_label("IP address").press("Enter")
        expect(view).to_contain_text(message)


def a_revoked_certificate_is_listed(page, cluster):
    certificates = cluster.directory / "dev/certs"
    trefoil(cluster, "certs", "client", "watcher", "--dir", certificates)
    cluster.trefoil("--tls-dir", certificates / "watcher", "status")
    revoked = json.loads(trefoil(cluster, "certs", "revoke", certificates / "watcher", "--json"))["revocation"]
    view = open_view(page, "Certificates")
    expect(rows(view)).to_contain_text([f"role watcherkey{revoked['serial']}"])
    expect(rows(view, 1).first).to_contain_text("role watcherrevoked")
    expect(rows(view, 1).filter(has_text="node 2 (eu/a)")).to_have_count(1)
    look(page, "certificates")
    view.get_by_label("Filter").fill(":".join(re.findall("..", revoked["fingerprint"].upper())))
    expect(rows(view, 1)).to_have_count(1)


def every_string_stays_text(page, cluster):
    """Roles, tables and zones cannot have hostile names, but the page must not rely on that."""
    trace = json.loads(trefoil(cluster, "traces", "--json"))["traces"][0]["id"]
    _listed_as_a_client = connect(cluster, 1)
    page.route("**/console/api/**", poison)
    page.reload()
    for name in VIEWS:
        expect(rows(open_view(page, name)).first).to_contain_text(HOSTILE)
        look(page, f"hostile-{name.lower()}")
    for name, query in [("traces", f"id={trace}"), ("replicas", 'table=app.queue&key={"k":1}')]:
        page.evaluate("(hash) => (location.hash = hash)", f"{name}?{query}")
        expect(rows(page.locator(f"#{name}")).first).to_contain_text(HOSTILE)
        assert_inert(page)


def a_large_cluster_stays_readable(page, cluster):
    """Real answers are multiplied to 288 nodes, of which a region and one more node are silent, and 1,000 tables."""
    nodes, silent = range(1, 289), [7, *range(145, 289)]

    def enlarge(name, change):
        def answer(route):
            real = route.fetch().json()
            route.fulfill(json=real | change(real))

        page.route(f"**/console/api/{name}*", answer)

    def tables(real):
        model = next(table for table in real["tables"] if table["table"] == "events")
        model |= {"disk_bytes": 2**45, "sstables": 123_456, "rows": 98_765_432_100, "partitions": 12_345_678}
        many = [model | {"table": f"{'long_name_' * 2}{number}"} for number in range(1000)]
        many[900]["errors"], many[800]["largest"] = 3, [it | {"bytes": 2**31} for it in model["largest"]]
        return {"tables": many, "nodes": [{"node": n, "error": f"{n} is down" if n in silent else ""} for n in nodes]}

    def settings(real):
        def setting(name, values, **marks):
            values = [{"value": value, "source": "file", "origin": "", "nodes": some} for value, some in values]
            return {"name": name, "live": False, "differs": False, "conflict": None, "values": values} | marks

        paths = setting("node.data_dir", [(f"/srv/{n}", [n]) for n in nodes])
        threads = setting("node.runtimes", [("8", [n for n in nodes if n != 200]), ("1", [200])], differs=True)
        return {"settings": [paths, threads], "nodes": list(nodes)}

    enlarge("cluster", lambda real: {"nodes": [real["nodes"][n > 144] | {"id": n} for n in nodes]})
    enlarge("tables", tables)
    enlarge("settings", settings)
    page.reload()
    view = open_view(page, "Tables")
    expect(view.locator(".notice")).to_contain_text("No answer from nodes 7, 145–288, with all of region eu.")
    expect(rows(view)).to_have_count(15)
    expect(rows(view).nth(0)).to_contain_text("_900errors")
    expect(rows(view).nth(1)).to_contain_text("_800huge partition")
    expect(rows(view, 1).first).to_contain_text("2 GiB")
    look(page, "large-tables")
    view.get_by_role("button", name="Show all 1,000").first.press("Enter")
    expect(rows(view)).to_have_count(1000)
    expect(rows(view).nth(15)).to_be_focused()
    view.get_by_label("Filter").fill("_999")
    expect(rows(view)).to_have_count(1)
    view = open_view(page, "Settings")
    expect(rows(view).first).to_contain_text(re.compile(r"differs8filenodes 1–199, 201–288.*1filenode 200\s\(eu/a\)"))
    expect(view.get_by_text("/srv/288")).to_be_hidden()
    look(page, "large-settings")
    view.get_by_text("284 more").press("Enter")
    expect(view.get_by_text("/srv/288")).to_be_visible()


def hidden_views_are_not_polled(page, cluster):
    page.clock.install()
    page.reload()
    expect(page.locator("#events")).to_contain_text("started")
    expect(page.locator("footer")).to_contain_text("trefoil doctor --bundle")
    for name in VIEWS:
        view = open_view(page, name)
    asked = []
    page.on("request", lambda request: asked.append(request.url.rsplit("/", 1)[1]))
    page.clock.run_for("01:10")
    with page.expect_response("**/certificates"):
        view.get_by_role("button", name="Refresh").click()
    assert asked == ["certificates"], asked
    with page.expect_response("**/cluster"):
        page.get_by_role("link", name="Cluster").click()


def a_missing_right_is_explained(page, cluster):
    browser = page.context.browser
    for role, rights in [("watcher", [None, "monitor"]), ("nobody", [None])]:
        with visit(browser, cluster, role) as page:
            for name, right in VIEWS.items():
                view = open_view(page, name)
                if right not in rights:
                    expect(view.locator(".notice")).to_contain_text(f"role {role} lacks the {right} right")
                    expect(view.locator(".notice")).to_contain_text(f"trefoil role grant ROLE {right}")
                    look(page, "denied")
                elif name == "Traces":
                    expect(view).to_contain_text("There are no traces")
                elif name == "Tables":
                    expect(rows(view, 1)).to_contain_text(["The key needs the read right"])
                    assert "planted" not in view.inner_html()
                else:
                    expect(view.locator(".listing")).to_be_visible()


def a_silent_region_is_named(page, cluster):
    trefoil(cluster, "settings", "set", "log.slow_ms=123")
    expect(open_view(page, "Settings")).to_contain_text("No setting differs among these 2 nodes")
    trefoil(cluster, "chaos", "kill", "--node", "2", "--dir", cluster.directory / "dev")
    until("node 2 is down", lambda: alive(cluster) == [True, False])
    for name in VIEWS:
        expect(open_view(page, name).locator(".notice.warn")).to_contain_text("No answer from node 2 (eu/a).")
        look(page, f"silent-{name.lower()}")
    page.get_by_role("link", name="Replicas").click()
    view = page.locator("#replicas")
    view.get_by_label("Table").fill("app.queue")
    view.get_by_label("Partition key").fill('{"k": 1}')
    view.get_by_role("button", name="Look up").click()
    expect(rows(view)).to_have_text([re.compile("^2eu.*down$"), re.compile("^1us.*up$")])


def differing_settings_come_first(page, cluster):
    """Node 2 is dead, and returns with other settings."""
    file = cluster.directory / "dev/node-2/node.toml"
    changed = file.read_text().replace("give_up_s = 86400", "give_up_s = 80000")
    file.write_text(changed.replace("every_days = 30", "every_days = 7"))
    trefoil(cluster, "chaos", "heal", "--dir", cluster.directory / "dev")
    until("node 2 answers", lambda: not json.loads(trefoil(cluster, "settings", "--json"))["missing"])
    view = open_view(page, "Settings")
    expect(view.locator(".notice.bad")).to_contain_text("backup.give_up_s is 86400 on node 1 and 80000")
    expect(rows(view).nth(0)).to_contain_text("backup.give_up_smust agree")
    expect(rows(view).nth(1)).to_contain_text("scrub.every_daysdiffers30filenode 1 (us/a)7filenode 2 (eu/a)")
    expect(rows(view).nth(2)).to_contain_text("log.slow_mschanged live123clusterall 2 nodes")
    look(page, "settings")


# They run in order, and build on each other's changes. Each gets a new page of the role oncall.
TESTS = [
    statements_of_both_regions_are_ranked,
    a_large_partition_leads_to_its_replicas,
    a_trace_shows_the_steps_of_both_regions,
    the_explorer_traces_a_statement,
    clients_are_found_by_role_and_address,
    a_revoked_certificate_is_listed,
    every_string_stays_text,
    a_large_cluster_stays_readable,
    hidden_views_are_not_polled,
    a_missing_right_is_explained,
    a_silent_region_is_named,
    differing_settings_come_first,
]


def main():
    options = ["--regions", "us,eu", "--zones", "1", "--wan-rtt", "10ms", "--vnodes", "4", "--tls"]
    with chromium() as browser, dev(*options) as cluster:
        plant_troubles(cluster)
        for test in TESTS:
            with visit(browser, cluster) as page:
                test(page, cluster)
                page.unroute_all(behavior="ignoreErrors")
            print(f"ok {test.__name__}", flush=True)
    print(f"{len(TESTS)} passed, 0 failed")


if __name__ == "__main__":
    main()
