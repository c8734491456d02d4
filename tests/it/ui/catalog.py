"""The pages of services, instances and nodes. Each control is checked by its effect on the API."""

import json
import os
import subprocess

from pages import (
    HOSTILE,
    accessibility_violations,
    api,
    column,
    confirm,
    control,
    disabled_because,
    eventually,
    fill,
    get,
    main,
    press,
    shows,
    text,
    use_token,
    visit,
)

AWKWARD = "-it's $(a) b/c"


def register_external(address, node, service, **fields):
    api(address, "PUT", "/v1/catalog/register",
        {"Node": node, "Address": "192.0.2.1", "Service": service, **fields})


def instance_ids(address, service):
    return {row["ServiceID"] for row in get(address, f"/v1/catalog/service/{service}")}


def maintenance_reasons(address, node):
    checks = get(address, f"/v1/health/node/{node}")
    return [check["Notes"] for check in checks if "_maintenance" in check["CheckID"]]


def shell(line):
    """Runs a command line as a user who pastes it does."""
    path = os.path.dirname(os.environ["REMORA"]) + os.pathsep + os.environ["PATH"]
    result = subprocess.run(["bash", "-c", line], env={**os.environ, "PATH": path}, check=False,
                            capture_output=True, text=True)
    assert result.returncode == 0, f"{line}: {result.stderr}"
    return result.stdout


def run_dialog_command(browser):
    shell(text(browser, "dialog .equivalent code"))
    confirm(browser, "Cancel")


def lists(browser, title, names):
    """Waits until the first lines of a column are these."""
    eventually(lambda: [cell.split("\n")[0] for cell in column(browser, title)] == names)


def assert_accessible(browser):
    violations = accessibility_violations(browser)
    assert not violations, violations


def tables(browser, address):
    register_external(address, "rack", {"Service": HOSTILE})
    for start in range(0, 2000, 100):
        services = [{"Service": f"app-{n}", "Tags": ["odd"] * (n % 2)} for n in range(start, start + 100)]
        api(address, "PUT", "/v1/txn",
            [{"Service": {"Verb": "set", "Node": "rack", "Service": {"ID": service["Service"], **service}}}
             for service in services])
    database = {"ID": "db-1", "Service": "db", "Address": "2001:db8::1", "Port": 5432, "Tags": ["primary"],
                "Meta": {"engine": "pg17"}, "Weights": {"Passing": 7, "Warning": 2}}
    check = {"Name": "disk", "ServiceID": "db-1", "Status": "critical", "Output": "no space left"}
    register_external(address, "vault", database, Check=check, NodeMeta={"zone": "b"})

    visit(browser, address, "services")
    shows(browser, "1–50 of 2,003", HOSTILE)
    assert column(browser, "Service")[0] == "db", "the worst comes first"
    fill(browser, "main [type=search]", "app-19")
    fill(browser, "main [aria-label='Any tag']", "odd")
    press(browser, "Service")
    press(browser, "Service")
    shows(browser, "1–50 of 56")
    press(browser, "Next")
    last_page = [f"app-{n}" for n in (199, 197, 195, 193, 191, 19)]
    lists(browser, "Service", last_page)
    browser.reload()
    lists(browser, "Service", last_page)
    fill(browser, "main [aria-label='Any status']", "critical")
    press(browser, "Clear filters")
    shows(browser, "1–50 of 2,003")
    largest = browser.run("""Math.max(...performance.getEntriesByType("resource")
        .filter(({ name }) => /status\\/(catalog|services)|v1/.test(name))
        .map((entry) => entry.decodedBodySize))""")
    assert 0 < largest < 20000, f"a response of {largest} bytes is more than a page"

    visit(browser, address, "service/db")
    shows(browser, "[2001:db8::1]:5432", "primary", "engine=pg17", "7 / 2", "no space left")
    press(browser, "db-1")
    shows(browser, "The catalog API", "7 passing, 2 warning", "pg17", "no space left", "no agent runs it")
    assert_accessible(browser)

    visit(browser, address, "nodes")
    fill(browser, "main [aria-label='Any role']", "external")
    lists(browser, "Node", ["rack", "vault"])
    fill(browser, "main [type=search]", "zone=b")
    lists(browser, "Node", ["vault"])
    press(browser, "vault")
    shows(browser, "external (no agent)", "zone=b", "db-1")
    press(browser, "Deregister node")
    confirm(browser, "Deregister node")
    assert get(address, "/v1/catalog/node/vault") is None
    shows(browser, "No node is named vault")

    visit(browser, address, "service/consul")
    shows(browser, "Remora registers each server")
    assert not browser.run(f"Boolean({control('Deregister')})")
    visit(browser, address, "node/s1")
    disabled_because(browser, "Remove", "only voter")


def instances(browser, server, edge):
    for address, name in [(server, "api-s1"), (server, AWKWARD), (edge, "api-e1"), (edge, "orphan")]:
        api(address, "PUT", "/v1/agent/service/register", {"Name": "web", "ID": name, "Port": 80})
    register_external(server, "e1", {"Service": "web", "ID": "external"}, SkipNodeUpdate=True)
    visit(browser, server, "service/web")
    shows(browser, "e1.node.dc1")

    for row, node in [("conf-s1", "s1"), ("conf-e1", "e1")]:
        press(browser, "Maintenance", row=row)
        fill(browser, "dialog [name=reason]", "a & b")
        confirm(browser, "Start maintenance")
        assert maintenance_reasons(server, node) == ["a & b"]
        shows(browser, "Instance maintenance: a & b")
        press(browser, "End maintenance", row=row)
        confirm(browser, "End maintenance")
        assert maintenance_reasons(server, node) == []

    # The agent that owns the node sees maintenance that was set elsewhere, and ends it.
    # A row shows its reason until the next refresh, so the reason must not select another row.
    reason = "-that's $(d) e/f"
    for row in ["api-e1", "external"]:
        press(browser, "Maintenance", row=row)
        fill(browser, "dialog [name=reason]", reason)
        run_dialog_command(browser)
        eventually(lambda: reason in shell(f"remora maint --http-addr {edge}"))
        shell(f"remora maint --disable --service {row} --http-addr {edge}")
        assert maintenance_reasons(server, "e1") == []

    press(browser, "Maintenance", row=AWKWARD)
    fill(browser, "dialog [name=reason]", AWKWARD)
    run_dialog_command(browser)
    assert maintenance_reasons(server, "s1") == [AWKWARD]
    press(browser, "Deregister", row=AWKWARD)
    run_dialog_command(browser)
    assert AWKWARD not in instance_ids(server, "web")

    disabled_because(browser, "Deregister", "would restore it at once", row="conf-e1")
    for row, promise in [("api-s1", "does not restore it"), ("api-e1", "does not restore it"),
                         ("external", "no agent restores it"), ("conf-s1", "reloads its config or restarts")]:
        press(browser, "Deregister", row=row)
        shows(browser, promise, within="dialog")
        confirm(browser, "Deregister")
        assert row not in instance_ids(server, "web")

    # The edge does restore the instance of its config file, and in that pass nothing else.
    api(server, "PUT", "/v1/catalog/deregister", {"Node": "e1", "ServiceID": "conf-e1"})
    eventually(lambda: "conf-e1" in instance_ids(server, "web"))
    assert instance_ids(server, "web") == {"conf-e1", "orphan"}
    api(server, "PUT", "/v1/agent/reload")
    eventually(lambda: "conf-s1" in instance_ids(server, "web"))


def dead_agent(browser, server):
    visit(browser, server, "node/e1")
    shows(browser, "The agent is unreachable", "Agent not live")
    for row, promise in [("conf-e1", "comes back when that agent returns"), ("orphan", "Even if the agent")]:
        press(browser, "Deregister", row=row)
        shows(browser, promise, within="dialog")
        confirm(browser, "Deregister")
    assert instance_ids(server, "web") == {"conf-s1"}
    press(browser, "Revoke")
    shows(browser, "It cannot join again under this name", within="dialog")
    confirm(browser, "Revoke")
    assert [member["name"] for member in get(server, "/status")["members"]] == ["s1"]


def raft_states(address):
    return {member["name"]: member["raft"] for member in get(address, "/status")["members"]}


def node_maintenance_and_sessions(browser, server, edge):
    for node in ["s1", "e1"]:
        visit(browser, server, f"node/{node}")
        press(browser, "Maintenance", ".page-header")
        fill(browser, "dialog [name=reason]", "new kernel")
        confirm(browser, "Start maintenance")
        assert maintenance_reasons(server, node) == ["new kernel"]
        shows(browser, "Reason: new kernel", "Node maintenance: new kernel")
        press(browser, "End maintenance", ".page-header")
        confirm(browser, "End maintenance")
        assert maintenance_reasons(server, node) == []

    api(edge, "PUT", "/v1/session/create", {"Name": "backup"})
    session = get(server, "/v1/session/node/e1")[0]["ID"]
    api(edge, "PUT", f"/v1/kv/jobs/nightly?acquire={session}", "x")
    shows(browser, "backup", "jobs/nightly")
    assert_accessible(browser)
    press(browser, "Invalidate")
    shows(browser, "unlocked", "15 s", within="dialog")
    confirm(browser, "Invalidate")
    assert "Session" not in get(server, "/v1/kv/jobs/nightly")[0]


def restricted_token(browser, server):
    api(server, "POST", "/admin/acl", {"enabled": True})
    root = json.loads(api(server, "PUT", "/v1/acl/bootstrap"))["SecretID"]
    visit(browser, server)
    press(browser, "Continue without a token")
    for page in ["services", "service/web", "service/web?node=s1&id=conf-s1", "nodes", "node/s1"]:
        visit(browser, server, page)
        shows(browser, "Not permitted")
        assert "registered" not in text(browser) and "conf-e1" not in text(browser), page
    for rows in ["services", "nodes", "instances?service=web", "instances?node=s1"]:
        page = get(server, f"/status/catalog/{rows}")
        assert (page["total"], page["statuses"], page["rows"]) == (0, {}, []), rows
    assert "lacks node:read" in shell(f"remora maint --http-addr {server} 2>&1; test $? = 1")

    rules = 'node_prefix "" { policy = "read" } service "web" { policy = "read" }'
    api(server, "PUT", "/v1/acl/policy", {"Name": "viewer", "Rules": rules}, root)
    viewer = api(server, "PUT", "/v1/acl/token", {"Policies": [{"Name": "viewer"}]}, root)
    use_token(browser, json.loads(viewer)["SecretID"])
    lists(browser, "Service", ["web"])
    disabled_because(browser, "Maintenance", "node:write")
    disabled_because(browser, "Deregister", "service:write")
    disabled_because(browser, "Remove", "management")
    shows(browser, "session:read")


def phone(browser, address):
    for number in range(12):
        service = {"Service": f"service-{number}", "Tags": ["blue", "primary", "v2"]}
        check = {"Name": f"check-{number}", "ServiceID": service["Service"],
                 "Status": ["passing", "warning", "critical"][number % 3]}
        api(address, "PUT", "/v1/catalog/register",
            {"Node": "far", "Address": "127.0.0.1", "Service": service, "Check": check})
    browser.resize(360, 800)
    visit(browser, address, "services")
    shows(browser, "service-11", "critical", "0 of 1 healthy", within="tbody")
    visible = browser.run("""[...document.querySelectorAll("tbody tr")]
        .filter((row) => row.getBoundingClientRect().bottom <= innerHeight).length""")
    assert visible >= 6, visible


def nodes(browser, server, edge, second):
    node_maintenance_and_sessions(browser, server, edge)

    visit(browser, edge, "nodes")
    disabled_because(browser, "New join token", "Only a server")
    edge_host = edge.rsplit(":", 1)[0]
    assert edge_host in column(browser, "Address"), "an edge has no cluster port"
    listed = next(member for member in get(server, "/status")["members"] if member["name"] == "e1")
    assert (listed["host"], listed["port"]) == (edge_host, None)
    for page, label in [("node/s2", "Make leader"), ("node/s2", "Remove"), ("node/e1", "Revoke")]:
        visit(browser, edge, page)
        disabled_because(browser, label, "Only a server")

    visit(browser, server, "nodes")
    press(browser, "New join token")
    assert browser.run("document.querySelector('dialog [name=role]').value") == ""
    fill(browser, "dialog [name=role]", "relay")
    fill(browser, "dialog [name=ttl]", "2h")
    press(browser, "Create", "dialog")
    shows(browser, "any number of relays", "expires in 2 h", within="dialog")
    confirm(browser, "Close")
    tokens = [token for token in get(server, "/admin/join-tokens") if token["role"] == "relay"]
    assert any(3600 < (token["expires_in_s"] or 0) <= 7200 for token in tokens), tokens

    eventually(lambda: len(get(server, "/status")["voters"]) == 3)
    visit(browser, server, "node/s2")
    press(browser, "Make leader")
    confirm(browser, "Transfer leadership")
    eventually(lambda: raft_states(second)["s2"] == "leader")
    disabled_because(browser, "Make leader", "leader already")
    visit(browser, server, "node/s3")
    press(browser, "Remove")
    shows(browser, "2 voters and tolerates 0 failures", within="dialog")
    confirm(browser, "Remove")
    assert "s3" not in raft_states(second)

    restricted_token(browser, server)


main(globals())
