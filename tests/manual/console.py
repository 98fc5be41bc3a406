"""Follows docs/console.md. tests/python/web_console.py tests the page itself in a browser."""

from runner.reader import Reader


def scenario_first_look(reader: Reader) -> None:
    reader.follow_dev("The web console", "--vnodes", "16")
    assert "<title>Trefoil" in reader.run("curl -fsS http://127.0.0.1:9442/")


def scenario_certificate_for_a_browser(reader: Reader) -> None:
    reader.dev("--tls", "--zones", "1", "--vnodes", "16")
    reader.run("ln -s trefoil-dev/certs certs")

    # The option answers the prompt for the file's password.
    [convert] = reader.commands("Access")
    assert reader.start(convert, "openssl.log", "-passout pass:phrase").wait(120) == 0

    fetch = "curl -sS -o answer -w '%{http_code}' --cacert certs/admin/ca.crt https://127.0.0.1:9442/metrics"
    assert reader.run(fetch) == "401"
    assert reader.run(f"{fetch} --cert-type P12 --cert admin.p12:phrase") == "200"
