"""Browser tests of the traffic and the files of all agents."""

import contextlib
import random
import urllib.error

from pages import (
    HOSTILE,
    accessibility_violations,
    api,
    column,
    eventually,
    fill,
    js,
    main,
    press,
    shows,
    text,
    visit,
)

LINES = "[...document.querySelectorAll('.call-map .line')]"


def list_lines(browser):
    return sorted(browser.run(f"{LINES}.map((line) => line.ariaLabel.split(':')[0] + ' ' + line.classList[1])"))


def count_requests(path):
    return f"performance.getEntriesByType('resource').filter(({{ name }}) => name.includes({js(path)})).length"


def assert_accessible(browser):
    assert not (found := accessibility_violations(browser)), found


def calls_and_files(browser, server, edge):
    host = edge.split(":")[0]
    api(f"{host}:9000", "GET", "/who")
    with contextlib.suppress(urllib.error.HTTPError):
        api(f"{host}:9001", "GET", "/")
    both = ["shop to absent critical", "shop to api passing"]

    visit(browser, server, "upstreams")
    press(browser, "Traffic")
    eventually(lambda: list_lines(browser) == both)
    assert column(browser, "Errors") == ["100%", "0%"]
    assert_accessible(browser)
    browser.run(f"{LINES}[0].dispatchEvent(new MouseEvent('click', {{ bubbles: true }}))")
    shows(browser, "shop → api", "shop-1", f"{server.split(':')[0]}:8080")
    assert_accessible(browser)

    for service, expected in [("shop", both), ("api", both[1:])]:
        visit(browser, server, f"service/{service}")
        eventually(lambda expected=expected: list_lines(browser) == expected)

    api(server, "PUT", "/v1/kv/shop/size", "2")
    api(server, "PUT", "/v1/kv/other", "2")
    visit(browser, server, "keys/other")
    shows(browser, "No agent has reported such a file")
    visit(browser, server, "keys/shop%2Fsize")
    shows(browser, "Files that use this key", "shop.conf", "1 of 1 agent")
    api(server, "PUT", "/v1/kv/shop/size", "hunter2")
    visit(browser, server, "rollout")
    shows(browser, "1 failed", "Not current", "shop-1")
    assert "hunter2" not in text(browser)
    assert_accessible(browser)

    # A hidden tab makes no agent work.
    browser.run("""Object.defineProperty(document, "hidden", { value: true })""")
    browser.run("performance.clearResourceTimings(); document.dispatchEvent(new Event('visibilitychange'))")
    browser.until(f"{count_requests('/status/caller')} >= 3")
    assert browser.run(count_requests("/status/cluster/")) <= 2

    visit(browser, edge, "traffic")
    shows(browser, "Only a server can do this")


def large_map(browser, address):
    """A cluster of 200 services would be too slow here, so the page gets a generated response."""
    draw = random.Random(1)
    names = [HOSTILE, *(f"service-{number}" for number in range(1, 200))]
    pairs = {(caller, draw.choice(names)) for caller in names for _ in range(3)}
    pairs |= {(caller, "service-1") for caller in names[:40]} | {("service-1", name) for name in names[:40]}

    def row(at, caller, callee):
        figures = {"rate": 1000 - at, "requests": 60_000, "errors": 0, "error_ratio": 0, "p50_ms": 1, "p99_ms": 9}
        figures["connections"] = 8
        failing = {"level": "critical", "errors": 30_000, "error_ratio": 0.5} if at < 4 else {"level": "passing"}
        return {"caller": caller, "caller_services": [caller], "callee": callee, "hosts": 1} | figures | failing

    calls = [row(at, *pair) for at, pair in enumerate(sorted(pairs))]
    agents = {"complete": True, "missing": [], "refresh_ms": 100}
    visit(browser, address)
    browser.run(f"""window.calls = {js(calls)};
        const send = fetch;
        window.fetch = (path, options) => path.startsWith("/status/cluster/")
            ? Promise.resolve(Response.json({{ calls, omitted: 0, agents: {js(agents)} }}))
            : send(path, options)""")

    def assert_legible(lines):
        browser.until(f"{LINES}.length === {lines}")
        boxes = browser.run("""[...document.querySelectorAll(".vertex rect")]
            .map((box) => box.getBoundingClientRect().toJSON())""")
        for at, a in enumerate(boxes):
            assert a["height"] > 20, a
            for b in boxes[:at]:
                assert abs(a["x"] - b["x"]) >= a["width"] or abs(a["y"] - b["y"]) >= a["height"], (a, b)

    visit(browser, address, "traffic")
    assert_legible(4)
    shows(browser, "The 4 worst of 4 failing", HOSTILE)
    fill(browser, "select[aria-label=Service]", "service-1")
    assert_legible(20)
    assert_accessible(browser)
    visit(browser, address, "traffic")
    browser.run("calls = calls.slice(4)")
    assert_legible(15)
    shows(browser, "The 15 busiest")
    # A cycle, a service that calls itself, and a line that skips a column.
    small = [row(9, *pair) for pair in ("ab", "bc", "ca", "bb", "ac")]
    browser.run(f"calls = {js(small)}")
    assert_legible(5)


main(globals())
