"""Browser tests of the overview and the upstreams."""

import contextlib
import json
import socket
import urllib.error

from pages import (
    HOSTILE,
    accessibility_violations,
    api,
    column,
    confirm,
    disabled_because,
    eventually,
    fill,
    get,
    js,
    lacks,
    main,
    press,
    shows,
    text,
    use_token,
    visit,
)

CALLS = 4
SERVICE_QUERY = b"\0\1\0\0\0\1\0\0\0\0\0\0\x08refusing\7service\6remora\0\0\1\0\1"


def call(host, port, protocol):
    """Makes one call that is expected to fail."""
    if protocol == "http":
        with contextlib.suppress(urllib.error.HTTPError):
            api(f"{host}:{port}", "GET", "/")
    elif protocol == "tcp":
        with contextlib.suppress(ConnectionResetError), socket.create_connection((host, port)) as client:
            client.recv(1)
    else:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.sendto(b"ping", (host, port))


def totals(counts):
    return sum(counts["requests"]), sum(counts["errors"])


def click(browser, selector):
    browser.until(f"document.querySelector({js(selector)})")
    browser.run(f"document.querySelector({js(selector)}).click()")


def has_column(browser, title, expected):
    eventually(lambda: column(browser, title) == expected)


def outage(browser, address):
    host = address.split(":")[0]
    eventually(lambda: [row["state"] for row in get(address, "/status")["upstreams"]].count("ok") == 3)
    for port, protocol in enumerate(["http", "tcp", "udp"] * 2, 9000):
        for _ in range(CALLS):
            call(host, port, protocol)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.sendto(SERVICE_QUERY, (host, 8600))
        client.recv(512)
    api(address, "GET", "/v1/catalog/services")

    def recorded():
        history = get(address, "/status/traffic")
        is_complete = totals(history["all_upstreams"]) == (6 * CALLS, 6 * CALLS)
        return is_complete and sum(history["dns"]["requests"]) and sum(history["api"]["requests"]) and history

    history = eventually(recorded)
    assert [totals(upstream) for upstream in history["upstreams"]] == [(CALLS, CALLS)] * 6, history
    assert totals(history["dns"]) == (1, 0), history
    # The polling of this test is not API traffic.
    assert totals(history["api"]) == (1, 0), history

    visit(browser, address, "upstreams")
    has_column(browser, "Errors", [str(CALLS)] * 6)
    assert "0/s" not in column(browser, "Rate"), column(browser, "Rate")
    browser.until("""document.querySelectorAll('[aria-label^="Errors in"][aria-label*="up to"]').length === 6""")
    shows(browser, "No healthy instance", within=".map")
    press(browser, "absent", row=":9001")
    shows(browser, f"Listens at {host}:9001", f"{CALLS} requests got no instance")

    # The chart has the calls from before the page was opened. Keys and pointer reach their values.
    visit(browser, address)
    counts = history["all_upstreams"]["errors"]
    expected = f"Errors {max(counts) / history['interval_s']:g}/s"
    chart = ".charts > :last-child"
    browser.until(f"document.querySelector('{chart} .plot')")

    def step_back():
        browser.run(f"""document.querySelector('{chart} .plot')
            .dispatchEvent(new KeyboardEvent('keydown', {{ key: 'ArrowLeft' }}))""")
        return expected in text(browser, f"{chart} .legend")

    point(browser, chart, 1)
    eventually(lambda: expected in text(browser, f"{chart} .legend") or step_back())
    browser.call("Input.dispatchMouseEvent", type="mouseMoved", x=0, y=0)
    browser.until("!document.querySelector('.crosshair')")


def dead_server(browser, address):
    visit(browser, address)
    shows(browser, "2 of 3 servers alive", "If one more server fails, writes fail", within=".tiles")
    shows(browser, "service mail", "not live or unreachable", within=".problem .effects")
    [dead] = [member["name"] for member in get(address, "/status")["members"] if not member["alive"]]
    shows(browser, f"node {dead}", within=".problem > .entry")
    [cause, *_] = get(address, "/status/problems")["problems"]
    assert cause["advice"] not in text(browser)
    click(browser, ".problem summary")
    shows(browser, cause["advice"], f"{cause['command']} --http-addr {address}", within=".problem details")


def point(browser, chart, share):
    """Moves the pointer to a share of a chart's width. Every chart then shows that interval."""
    box = browser.run(f"document.querySelector('{chart} .plot > svg').getBoundingClientRect().toJSON()")
    browser.call("Input.dispatchMouseEvent", type="mouseMoved",
                 x=box["x"] + share * box["width"] - 1, y=box["y"] + 10)
    browser.until("document.querySelectorAll('.crosshair').length === 3")


def register(address, node, service, instance, check=None):
    """Registers an instance that this agent's own HTTP listener plays."""
    host, port = address.split(":")
    definition = {"Service": service, "ID": instance, "Port": int(port), "Tags": ["blue"]}
    body = {"Node": node, "Address": host, "Service": definition}
    api(address, "PUT", "/v1/catalog/register", body | ({"Check": check} if check else {}))


def problem_counts(browser, address):
    # Three causes, and one effect that is listed under two of them.
    for node in ["rack-1", "rack-2"]:
        register(address, node, "db", "db", {"Name": "disk", "Status": "critical"})
    register(address, "rack-3", "web", "web", {"Name": "slow", "Status": "warning", "ServiceID": "web"})
    visit(browser, address)
    shows(browser, "4 problems: 3 critical, 1 warning", within=".page-header")
    assert get(address, "/status/problems")["headline"] == text(browser, "h1") + " (3 critical, 1 warning)"
    assert text(browser, "nav b") == "4"
    shows(browser, "4, causes first", "1 service critical", "2 nodes critical")

    # The agent lists only 20 effects of a cause.
    for number in range(30):
        register(address, "rack-3", f"app-{number}", f"app-{number}", {"Name": "disk", "Status": "critical"})
    shows(browser, "At least 24 problems", within=".page-header")
    shows(browser, "24+", within="nav b")


def controls(browser, address):
    visit(browser, address)
    shows(browser, "1 of 1 server alive", "If this one server fails, writes fail", within=".tiles")
    for instance in ["pair-1", HOSTILE]:
        register(address, "rack-1", "pair", instance)
    for number in range(30):
        register(address, "rack-1", "many", f"many-{number}")
    register(address, "rack-2", "many", "many-down", {"Name": "disk", "Status": "passing"})
    eventually(lambda: "many-down" in str(get(address, "/status/changes")))
    shows(browser, "No problems", within="h1")
    register(address, "rack-2", "many", "many-down", {"Name": "disk", "Status": "critical", "Output": HOSTILE})
    problems_and_changes(browser, address)
    map_and_tables(browser, address)
    ejection(browser, address)
    permissions(browser, address)


def problems_and_changes(browser, address):
    shows(browser, "rack-2", HOSTILE, within=".problem")
    shows(browser, "many", within=".problem .effects")
    for label, path in [("Services", "services"), ("Nodes", "nodes")]:
        page = get(address, f"/status/catalog/{path}")
        expected = f"{page['statuses']['passing']} of {page['total']} passing"
        browser.until(f"""[...document.querySelectorAll('.tile')].some(({{ innerText }}) =>
            innerText.startsWith({js(label)}) && innerText.includes({js(expected)}))""")

    changes = eventually(lambda: len(found := get(address, "/status/changes")) >= 33 and found)
    press(browser, f"Show all {len(changes)}")
    browser.until(f"document.querySelectorAll('.changes li').length === {len(changes)}")
    assert "changed from passing to critical" in text(browser, ".changes")
    press(browser, "Show fewer")
    browser.until("document.querySelectorAll('.changes li').length === 8")
    assert not (violations := accessibility_violations(browser)), violations

    for selector, target in [(".problem a", "node/rack-2"), (".effects a[href*=service]", "service/many"),
                             (".tile:nth-child(1)", "nodes"), (".tile:nth-child(2)", "services"),
                             (".tile:nth-child(3)", "nodes"), (".tile:nth-child(4)", "keys")]:
        visit(browser, address)
        click(browser, selector)
        browser.until(f"location.hash === {js('#/' + target)}")


def map_and_tables(browser, address):
    visit(browser, address, "upstreams")
    has_column(browser, "Service", ["pair", "blue.many"])
    press(browser, "Service", "thead")
    has_column(browser, "Service", ["blue.many", "pair"])
    fill(browser, "main [type=search]", ":9000")
    has_column(browser, "Service", ["pair"])
    fill(browser, "main select", "critical")
    press(browser, "Clear filters")
    has_column(browser, "Instances", ["30", "2"])

    # Of many instances the map names the worst, and a box for the rest opens their table.
    shows(browser, "many-down", "critical", "28 more", within=".map")
    click(browser, ".map a[href*='instances.state=passing']")
    has_column(browser, "State", ["passing"] * 30)
    click(browser, ".map a.critical")
    has_column(browser, "Instance", ["many-down"])
    shows(browser, HOSTILE, within="tbody")
    assert not (violations := accessibility_violations(browser)), violations


def ejection(browser, address):
    def states():
        rows = get(address, "/status")["upstreams"]
        return {row["id"]: row["state"] for row in rows if row["service"] == "pair"}

    visit(browser, address, "upstreams/pair")
    press(browser, "Eject", row=HOSTILE)
    fill(browser, "dialog [name=for]", "2 days")
    press(browser, "Eject", "dialog[open]")
    shows(browser, "from 1s to 24h", within="dialog [role=alert]")
    assert states() == {"pair-1": "ok", HOSTILE: "ok"}
    fill(browser, "dialog [name=for]", "3h")
    shows(browser, "remora upstreams pair --eject '<img", "--for 3h", within="dialog")
    confirm(browser, "Eject")
    assert states() == {"pair-1": "ok", HOSTILE: "ejected"}
    shows(browser, "ends in 3 h")
    disabled_because(browser, "Eject", "last instance", row="pair-1")

    visit(browser, address)
    click(browser, ".problem a[href='#/upstreams/pair']")
    press(browser, "Readmit", row=HOSTILE)
    confirm(browser, "Readmit")
    assert states() == {"pair-1": "ok", HOSTILE: "ok"}
    lacks(browser, "ejected", within=".map")


def permissions(browser, address):
    api(address, "POST", "/admin/acl", {"enabled": True, "default_policy": "deny"})
    root = json.loads(api(address, "PUT", "/v1/acl/bootstrap"))["SecretID"]
    visit(browser, address)
    press(browser, "Continue without a token")
    shows(browser, "Not permitted", "agent:read")
    shows(browser, "Not permitted to see every service", within=".tiles")
    lacks(browser, "requests/s")

    readable = ('agent_prefix ""', 'node_prefix ""', 'service "pair"')
    rules = "\n".join(f'{subject} {{ policy = "read" }}' for subject in readable)
    policy = {"Name": "observer", "Rules": rules}
    api(address, "PUT", "/v1/acl/policy", policy, root)
    token = api(address, "PUT", "/v1/acl/token", {"Policies": [{"Name": "observer"}]}, root)
    use_token(browser, json.loads(token)["SecretID"])
    shows(browser, "requests/s")
    visit(browser, address, "upstreams/pair")
    shows(browser, "Not permitted to see every service")
    disabled_because(browser, "Eject", "agent:write", row="pair-1")


main(globals())
