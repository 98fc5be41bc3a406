"""The web console in headless Chromium: it follows a cluster, keeps hostile text as text, and shuts out other sites.

Needs `chromium` on PATH. `web_console_diagnosis.py` has the views for diagnosis.
"""

import http.server
import json
import re
import subprocess
import threading
from subprocess import DEVNULL

from playwright.sync_api import expect
from support.console import HOSTILE, LITERAL, NAME, address, assert_inert, chromium, console, poison, poisoned, run
from support.cql_cluster import HOST, dev
from support.manual import BINARIES, until

ROWS = 45


def the_explorer_pages_through_hostile_rows(browser, cluster):
    with console(browser, address(cluster)) as page:
        page.get_by_role("link", name="Data").click()
        run(page, "USE demo")
        run(page, f'CREATE TABLE "Order" (k int, c int, {NAME} text, PRIMARY KEY (k, c)) WITH comment = {LITERAL}')
        inserts = "".join(f'INSERT INTO "Order" (k, c, {NAME}) VALUES (1, {c}, {LITERAL}); ' for c in range(ROWS))
        run(page, f"BEGIN UNLOGGED BATCH {inserts} APPLY BATCH")
        expect(page.locator("#result")).to_have_text("Done.")

        page.locator("#schema").get_by_role("button", name="Order").click()
        expect(page.locator("#definition-text")).to_contain_text(f"comment = {LITERAL}")
        expect(page.locator("#result th").last).to_have_text(HOSTILE + "text")
        expect(page.locator("#result td").last).to_have_text(HOSTILE)
        assert_inert(page)
        keys = page.locator("#result td:nth-child(2)")
        for button, first in [("Next", 20), ("Next", 40), ("Previous", 20), ("Previous", 0)]:
            page.get_by_role("button", name=button).click()
            expect(keys).to_have_text([str(c) for c in range(first, min(first + 20, ROWS))])
            expect(page.get_by_role("button", name="Next")).to_be_enabled(enabled=first < 40)
            expect(page.get_by_role("button", name="Previous")).to_be_enabled(enabled=first > 0)
        run(page, 'SELECT "<img src=x onerror=planted=1>" FROM "Order"')
        expect(page.locator("#result .notice.bad")).to_contain_text("<img src=x onerror=planted=1>")


def a_repeated_press_runs_a_statement_once(browser, cluster):
    """Each second press comes after the response, when Run is enabled again."""
    cluster.trefoil("cql", "CREATE TABLE demo.clicks (k int PRIMARY KEY, n counter)")
    with console(browser, address(cluster)) as page:
        page.get_by_role("link", name="Data").click()
        button, statement, sent = page.get_by_role("button", name="Run"), page.get_by_label("CQL statement"), []
        page.on("request", lambda request: request.method == "POST" and sent.append(request.post_data))
        page.evaluate("Object.defineProperty(Event.prototype, 'timeStamp', { get: () => window.now ?? 0 })")

        def click(count):
            button.hover()
            page.mouse.down(click_count=count)
            page.mouse.up(click_count=count)

        def shortcut(_):
            statement.press("Control+Enter")

        def hold(count):
            statement.focus()
            page.keyboard.down("Control")
            page.keyboard.down("Enter")
            if count == 2:
                page.keyboard.up("Enter")
                page.keyboard.up("Control")

        for press, pause_ms, requests in [(click, 900, 1), (hold, 900, 1), (shortcut, 100, 1), (shortcut, 900, 2)]:
            statement.fill("UPDATE demo.clicks SET n = n + 1 WHERE k = 0")
            for count in (1, 2):
                press(count)
                expect(button).to_be_enabled()
                page.evaluate(f"window.now = (window.now ?? 0) + {pause_ms}")
            run(page, "SELECT n FROM demo.clicks")
            assert sum("UPDATE" in body for body in sent) == requests, (press.__name__, pause_ms, sent)
            sent.clear()
        expect(page.locator("#result td")).to_have_text("5")


def change_streams_show_their_consumers(browser, cluster):
    with console(browser, address(cluster)) as page:
        expect(page.locator("#changes")).to_have_text("No table has a change stream.")
        cluster.trefoil("cql", "CREATE TABLE demo.gates (gate int PRIMARY KEY) WITH changes_kept_s = 7200")
        row = page.locator("#changes tbody tr")
        expect(row).to_have_text(re.compile(r"demo\.gates 2 h.*Bnone"))

        options = ["--endpoint", f"{HOST}:{cluster.port}", "--consumer", "<b>search", "--part", "2/4"]
        with subprocess.Popen([BINARIES / "trefoil", "changes", "demo.gates", *options], stdout=DEVNULL) as consumer:
            try:
                expect(row).to_have_text(re.compile(r"demo\.gates 2 h.*B<b>search2/4node \d[\d.]+\s[µm]?s"))
            finally:
                consumer.kill()


def the_overview_follows_the_cluster(browser, cluster):
    created = cluster.trefoil("backup", "create", "--name", HOSTILE, "--wait", "--json")
    cluster.trefoil("repair", "start", "--table", "demo.flights", "--wait")
    with console(browser, address(cluster)) as page:
        expect(page.locator("#ring .badge")).to_have_text(["serving", "spare", "serving", "serving"])
        expect(page.locator("#backups")).to_contain_text(re.compile(r"Restorable .* 2\S+Z"))
        backups = page.request.get(address(cluster) + "console/api/backups", headers={"X-Trefoil-Console": "1"})
        for end in backups.json()["window"].values():
            cluster.trefoil("restore", "plan", "--table", "demo.flights", "--as", "restored", "--at", str(end))
        expect(page.locator("#backups bdi").filter(has_text=HOSTILE)).to_have_count(1)
        backup_id = page.locator("#backups tr", has_text=HOSTILE).locator("code").inner_text()
        assert len(backup_id) == 36 and backup_id in created, (backup_id, created)
        expect(page.locator("#repairs tr", has_text="audit of demo.flights")).to_contain_text("100%0proven")
        expect(page.locator("#repairs table").last).to_contain_text(re.compile(r"demo\.flights2\S+Z"))
        expect(page.locator("#events")).to_contain_text("node 1 started")
        expect(page.locator("#nodes tbody tr").nth(1)).to_contain_text(re.compile(r"\d+%.*iB free"))
        expect(page.locator("#links tbody tr").first).to_contain_text(re.compile(r"node 1–[\d.]+\s[µm]?s"))

        def has_load():
            cluster.trefoil("cql", "SELECT * FROM demo.flights LIMIT 1")
            legends = [page.locator(f"#{chart} .u-legend").inner_text() for chart in ["throughput", "latency"]]
            return all(re.search(r"local/\w\s+[0.]*[1-9]", legend) for legend in legends)

        until("both charts show requests", has_load)

        def has_copy():
            """A node sends each sample to its keeper before it takes the next."""
            return len(json.loads(cluster.trefoil("history", "--step", "10s", "--json"))["nodes"][2]["points"]) > 1

        until("another node has samples of node 3", has_copy)
        cluster.trefoil("ring", "apply", "--yes")
        expect(page.locator("#moves")).to_contain_text(re.compile(r"Moving \d+ vnodes"))
        expect(page.locator("#ring .member", has_text="Node 4")).to_contain_text("joining")
        cluster.kill(3)
        expect(page.locator("#ring .member", has_text="Node 3")).to_contain_text("down")
        expect(page.locator("#summary")).to_contain_text("3 of 4")
        expect(page.locator("#links tbody tr").first.locator("td").nth(3)).to_contain_text("not heard")
        expect(page.locator("#link-faults")).to_contain_text(re.compile(r"3\s\S+0 of 3nodes 1"))
        expect(page.locator("#alarms")).not_to_contain_text("cut-off node")


# Records the times and the lines of each chart, by the ID of its element.
RECORD_CHARTS = """let Original;
Object.defineProperty(window, "uPlot", {
  set: (value) => (Original = value),
  get: () => function (options, data, parent) {
    return ((window.plots ??= {})[parent.id] = new Original(options, data, parent));
  },
});"""


def the_charts_start_full_and_keep_a_dead_node(browser, cluster):
    """Node 3 is dead, and the load of the earlier tests is over."""

    def history():
        return json.loads(cluster.trefoil("history", "--step", "10s", "--json"))

    until("the load is in the history", lambda: any(point["reads_per_s"] > 0 for point in history()["points"]))
    dead = history()["nodes"][2]
    assert dead["error"] and dead["points"], dead
    with console(browser, address(cluster)) as page:
        page.add_init_script(RECORD_CHARTS)
        page.reload()
        expect(page.locator("#log-sync .u-legend")).to_contain_text("node 3")
        expect(page.locator("#history-note")).to_contain_text("No answer from node 3")
        times, *zones = page.evaluate("window.plots.throughput.data")
        assert times[0] * 1e6 <= dead["points"][0]["at_us"] and any(rate for zone in zones for rate in zone)
        expect(page.locator("#errors .u-legend")).to_contain_text(re.compile(r"local/\w\s*\d"))
        for chart, least in [("cpu", 0), ("memory", 1 << 20)]:
            assert page.evaluate(f"Math.max(...window.plots.{chart}.data[3])") > least, chart
        expect(page.locator("#errors .event-mark").first).to_have_attribute("title", re.compile(r"2\S+Z \w"))
        with page.expect_response(lambda response: response.url.endswith("history?span_s=21600")) as answer:
            page.get_by_label("Charts show the last").select_option("6 hours")
        assert answer.value.json()["step_s"] == 60


def the_slowest_nodes_are_drawn_with_their_gaps(browser, cluster):
    def node(number):
        points = {"at_us": [10e6, 40e6], "log_sync_max_us": [number, 900 if number == 2 else 0]}
        return {"node": number, "points": points}

    script = """async (nodes) => {
        const { samplesOf, worstNodes } = await import("/console/history.js");
        const lines = worstNodes(nodes, "log_sync_max_us");
        const samples = samplesOf(lines, "log_sync_max_us", 10);
        return [lines.map(([name]) => name), samples.map(({ time, values }) => [time, values.get("node 2")])];
    }"""
    with console(browser, address(cluster)) as page:
        names, samples = page.evaluate(script, [node(number) for number in range(1, 21)])
    assert names == [f"node {number}" for number in [2, *range(14, 21)]], names
    assert samples == [[10, 2], [20, None], [30, None], [40, 900]], samples


def every_string_of_the_overview_stays_text(browser, cluster):
    """Zones and tables cannot have hostile names, but the page must not rely on that."""
    with console(browser, address(cluster)) as page:
        page.route("**/console/api/*", poison)
        drilled = {"keyspace": "", "table": "", "state": "", "reason": "", "proven_at_us": 1, "overdue": True}
        drills = poisoned({"tables": [drilled | {"sample_bytes": 1, "table_bytes": 2}], "estimated_restore_s": 3})
        page.route("**/console/api/drills", lambda route: route.fulfill(json=drills))
        page.reload()
        for panel in "cluster-name alarms moves ring throughput latency nodes backups drills repairs events".split():
            expect(page.locator(f"#{panel}")).to_contain_text(HOSTILE)
        for panel in ["errors", "links", "link-faults", "changes"]:
            expect(page.locator(f"#{panel}")).to_contain_text(HOSTILE)
        assert HOSTILE in page.locator("#errors .event-mark").first.get_attribute("title")
        page.unroute_all(behavior="ignoreErrors")


def probation_leads_among_288_nodes(browser, cluster):
    def peer(node):
        probation = {"by": list(range(1, 200)) if node == 200 else [], "cause": HOSTILE}
        total = {"links": 287, "heard": 286, "round_trip_us": 500, "reconnects": node}
        return {"node": node, "sum": total, "unheard": {"by": [1], "cause": "silent"}, "probation": probation}

    def enlarge(route):
        cell = {"links": 82656, "heard": 82369, "round_trip_us": 500, "reconnects": 7}
        links = {"groups": ["eu/a"], "matrix": [[cell]], "peers": [peer(node) for node in range(2, 289)]}
        route.fulfill(json=route.fetch().json() | {"links": links})

    with console(browser, address(cluster)) as page:
        page.route("**/console/api/cluster", enlarge)
        page.reload()
        expect(page.locator("#alarms p", has_text="Node 200 is on probation with nodes 1–199")).to_contain_text(HOSTILE)
        expect(page.locator("#links")).to_contain_text("500 µs287 of 82,656 not heard7 reconnects")
        expect(page.locator("#link-faults tbody tr").first).to_contain_text(HOSTILE)
        # In this answer, other nodes hear the dead node.
        expect(page.locator("#ring .member", has_text="Node 3")).to_contain_text("not heard")
        page.unroute_all(behavior="ignoreErrors")


def rates_and_percentiles_are_exact(browser, cluster):
    def report(seconds, counts):
        zero = dict.fromkeys(["writes", "errors", "cache_hits", "cache_misses"], 0)
        times = {"uptime_us": seconds * 1e6, "cpu_us": seconds * 5e5, "latency_bounds_us": [100, 1000]}
        return {**zero, **times, "reads": sum(counts), "latency_counts": counts}

    # Node 3 has restarted in between, and node 4 is new.
    before = {1: report(10, [5, 5, 0]), 2: report(1, [0, 0, 0]), 3: report(4, [9, 0, 0])}
    now = {1: report(12, [105, 5, 0]), 2: report(5, [0, 196, 4]), 3: report(6, [1, 0, 0]), 4: report(1, [7, 0, 0])}
    nodes = [[{"id": node, "activity": it} for node, it in reports.items()] for reports in [before, now]]
    script = """async ([before, now]) => {
        const { loadsBetween, percentile, throughput, total } = await import("/console/activity.js");
        const load = total(now, loadsBetween(before, now));
        return [throughput(load), load.cores, ...[0.25, 0.745, 0.999].map((fraction) => percentile(load, fraction))];
    }"""
    with console(browser, address(cluster)) as page:
        assert page.evaluate(script, nodes) == [100, 1, 50, 550, 1000]


class OtherSite(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()

    def log_message(self, *_):
        pass


def other_sites_are_shut_out(browser, cluster):
    body = json.dumps({"text": "DROP TABLE demo.flights", "consistency": "ONE", "page_rows": 1})
    attempts = """([url, body]) => Promise.all(
        [{ mode: "no-cors" }, {}, { headers: { "X-Trefoil-Console": "1" } }].map((options) =>
            fetch(url, { method: "POST", body, ...options }).then((response) => response.status, () => "blocked")))"""
    with http.server.ThreadingHTTPServer((HOST, 0), OtherSite) as site, browser.new_context() as context:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        page = context.new_page()
        page.goto(f"http://{HOST}:{site.server_port}/")
        assert page.evaluate(attempts, [address(cluster) + "console/api/cql", body]) == ["blocked"] * 3
        with page.expect_console_message(lambda line: "frame-ancestors" in line.text):
            page.set_content(f'<iframe src="{address(cluster)}"></iframe>')
        site.shutdown()
        assert page.goto(address(cluster).replace(HOST, "rebound.test")).status == 403
        assert page.evaluate(attempts, ["/console/api/cql", body]) == [403] * 3
    assert "JFK" in cluster.trefoil("cql", "SELECT DISTINCT origin, year, month FROM demo.flights")


def a_lost_node_dims_the_page(browser, cluster):
    with console(browser, address(cluster, node=2)) as page:
        expect(page.locator("#viewer")).to_contain_text("node 2")
        cluster.kill(2)
        expect(page.get_by_role("alert")).to_contain_text("does not answer")
        expect(page.locator("#cluster")).to_have_class("stale")


def a_cut_off_node_calls_no_other_down(browser, cluster):
    """Nodes 2 and 3 are dead, which node 1 cannot distinguish from a partition."""
    with console(browser, address(cluster)) as page:
        expect(page.locator("#alarms .notice").first).to_contain_text("one cut-off node: node 1 hears no majority")
        expect(page.locator("#ring .badge", has_text="not heard")).to_have_count(2)
        expect(page.locator("#summary")).to_contain_text("Nodes heard")


def a_reader_sees_only_its_table(browser, cluster):
    admin, password = ["--tls-dir", cluster.directory / "dev/certs/admin"], "correct horse stäple"
    cluster.trefoil(*admin, "cql", "CREATE TABLE demo.secret (k int PRIMARY KEY)")
    cluster.trefoil(*admin, "role", "create", "reader", "--with-password", input=password)
    cluster.trefoil(*admin, "role", "grant", "reader", "read", "--on", "demo.flights")
    options = {"ignore_https_errors": True, "http_credentials": {"username": "reader", "password": password}}
    with console(browser, address(cluster, scheme="https"), **options) as page:
        expect(page.locator("#viewer")).to_have_text("role reader")
        expect(page.locator("#schema details[open] button")).to_have_text(["flights"])
        page.get_by_role("button", name="flights").click()
        expect(page.locator("#result tbody tr")).to_have_count(20)
        run(page, "TRUNCATE demo.flights")
        expect(page.locator("#result")).to_contain_text("role reader lacks the schema right")
        page.get_by_role("link", name="Cluster").click()
        expect(page.get_by_role("main")).to_contain_text("role reader lacks the monitor right")


# The tests of one cluster run in order, and build on each other's changes.
TESTS = {
    ("--spares", "1"): [
        the_explorer_pages_through_hostile_rows,
        a_repeated_press_runs_a_statement_once,
        change_streams_show_their_consumers,
        other_sites_are_shut_out,
        rates_and_percentiles_are_exact,
        the_overview_follows_the_cluster,
        the_charts_start_full_and_keep_a_dead_node,
        the_slowest_nodes_are_drawn_with_their_gaps,
        every_string_of_the_overview_stays_text,
        probation_leads_among_288_nodes,
        a_lost_node_dims_the_page,
        a_cut_off_node_calls_no_other_down,
    ],
    ("--tls", "--zones", "1"): [a_reader_sees_only_its_table],
}


def main():
    with chromium() as browser:
        for options, tests in TESTS.items():
            with dev("--demo", *options) as cluster:
                for test in tests:
                    test(browser, cluster)
                    print(f"ok {test.__name__}", flush=True)
    print(f"{sum(map(len, TESTS.values()))} passed, 0 failed")


if __name__ == "__main__":
    main()
