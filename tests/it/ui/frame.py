"""The frame of the web UI, its tables and commands, and the pages Access, Files and Log."""

import json
import os
import subprocess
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
    tick,
    use_token,
    visit,
)

PAGES = ["", "services", "service/web", "service/billing", "keys", "keys/config%2Fcolor", "upstreams",
         "files", "nodes", "node/axe", "locks", "access", "log", "no-such-page"]
AWKWARD = ["a b", "a;echo hi;b", "it's", "$(echo hi)", "`echo hi`", "-x", "a\nb", "\x1b[201~'\\", "~", "=a", "*",
           "", "bl\u00e5", "\u202eb", "a!b"]


def accessible(browser, address):
    session = api(address, "PUT", "/v1/session/create", {"Name": "backup"}).split('"')[3]
    api(address, "PUT", f"/v1/kv/locks/backup?acquire={session}", "")
    found = []
    for page in PAGES:
        visit(browser, address, page)
        found += [f"{page} {violation}" for violation in accessibility_violations(browser)]
    assert not found, "\n".join(found)
    browser.resize(360, 800)
    hidden = browser.run("""[...document.querySelectorAll("nav a")]
        .filter((tab) => tab.getBoundingClientRect().right > 360).map((tab) => tab.innerText)""")
    assert not hidden, hidden


def backup_age(browser, address):
    visit(browser, address)
    shows(browser, "Storage")
    lacks(browser, "Last backup")
    api(address, "POST", "/admin/snapshot/saved")
    shows(browser, "Last backup")


def files_and_log(browser, address):
    config = os.environ["AGENT_CONFIG"]
    visit(browser, address, "files")
    shows(browser, "waiting", 'waiting for the key "db/password"')
    api(address, "PUT", "/v1/kv/db/password", "secret")
    shows(browser, "up to date")

    rendered = eventually(lambda: get(address, "/status/files")[0]["rendered"])
    path = get(address, "/status/files")[0]["file"]
    with open(path, "w", encoding="utf-8") as file:
        file.write("changed by hand")
    press(browser, "Render now")
    confirm(browser, "Render")

    def is_restored():
        with open(path, encoding="utf-8") as file:
            return file.read() == "secret"

    eventually(is_restored)
    assert get(address, "/status/files")[0]["rendered"] >= rendered
    press(browser, "Reload config")
    confirm(browser, "Reload")
    with open(config, "a", encoding="utf-8") as file:
        file.write("\ndatacenter: other\n")
    press(browser, "Reload config")
    press(browser, "Reload", "dialog")
    shows(browser, "except for datacenter", within="dialog")
    confirm(browser, "Close")

    # These lines were written before the page was opened.
    visit(browser, address, "log")
    shows(browser, "listening", "reload", within=".log")
    fill(browser, "input[type=search]", "LISTENING")
    lacks(browser, "reload", ".log")
    fill(browser, "input[type=search]", "")
    press(browser, "Pause")
    paused = text(browser, ".log")
    api(address, "PUT", "/v1/agent/service/register", {"Name": "after-the-pause"})
    api(address, "PUT", "/v1/agent/reload")
    press(browser, "Resume")
    eventually(lambda: text(browser, ".log") != paused)
    fill(browser, "main select", "error")
    lacks(browser, "INFO", ".log")
    assert browser.run("location.hash") == "#/log?level=error"


def tables_and_commands(browser, address):
    names = [f"svc-{n}" for n in range(1, 121)]
    for name in names:
        api(address, "PUT", "/v1/catalog/register",
            {"Node": "far", "Address": "127.0.0.1", "Service": {"Service": name}})
    api(address, "PUT", "/v1/agent/service/register", {"ID": "x", "Name": HOSTILE})
    visit(browser, address, "services?q=img")
    shows(browser, HOSTILE)

    def lists(expected):
        eventually(lambda: [cell.split()[0] for cell in column(browser, "Service")] == expected)

    fill(browser, "input[type=search]", "SVC")
    press(browser, "Service", "thead")
    lists(names[:50])
    press(browser, "Next")
    lists(names[50:100])
    press(browser, "Last")
    shows(browser, "101–120 of 120")
    browser.reload()
    lists(names[100:])
    press(browser, "Previous")
    lists(names[50:100])
    press(browser, "First")
    lists(names[:50])
    press(browser, "Service", "thead")
    lists(names[::-1][:50])
    fill(browser, "input[type=search]", "nothing")
    shows(browser, "No service matches")
    # The empty result of the previous search must not decide which pages exist.
    visit(browser, address, "services?q=svc&sort=service&page=2")
    lists(names[50:100])
    fill(browser, "input[type=search]", "nothing")
    shows(browser, "No service matches")
    press(browser, "Clear filters")
    assert "q=" not in browser.run("location.hash")
    visit(browser, address, "services?q=svc&sort=service&page=99")
    lists(names[100:])

    lines = browser.run(f"""import("./shell.js").then(({{ remora }}) =>
        {js(AWKWARD)}.map((word) => remora("get", [word], {{ id: word + "." }})))""")
    for word, line in zip(AWKWARD, lines, strict=True):
        assert line.isprintable(), line
        script = "remora() { printf '%s\\0' \"$@\"; }; " + line
        words = subprocess.check_output(["bash", "-c", script]).decode().split("\0")[:-1]
        if word.startswith("-"):
            assert words == ["get", f"--id={word}.", "--http-addr", address, "--", word], line
        else:
            assert words == ["get", word, "--id", word + ".", "--http-addr", address], line

    visit(browser, address, "log")
    browser.run("navigator.clipboard.writeText = async (text) => { window.copied = text; }")
    press(browser, "Copy")
    browser.until("window.copied === document.querySelector('.command code').innerText")


def access(browser, address):
    visit(browser, address, "access")
    shows(browser, "ACLs are disabled")
    api(address, "POST", "/admin/acl", {"enabled": True, "default_policy": "deny"})
    root = api(address, "PUT", "/v1/acl/bootstrap").split('"SecretID":"')[1].split('"')[0]
    rules = f'service "web" {{ policy = "read" }}\nnode_prefix "" {{ policy = "read" }}\n# {HOSTILE}'
    api(address, "PUT", "/v1/acl/policy", {"Name": "web-reader", "Rules": rules}, root)

    press(browser, "Continue without a token")
    for page in ["access", "", "services", "service/web", "nodes", "node/access", "keys", "keys/config%2Fcolor",
                 "locks", "upstreams", "files", "log", "traffic", "rollout"]:
        visit(browser, address, page)
        browser.until("/not permitted/i.test(document.querySelector('main').innerText)")

    press(browser, "Token", "header")
    fill(browser, "dialog [name=secret]", "wrong")
    press(browser, "Use it", "dialog")
    shows(browser, "invalid or has expired", within="dialog")
    confirm(browser, "Cancel")
    use_token(browser, root)

    visit(browser, address, "access")
    disabled_because(browser, "Revoke", "built in", row="Anonymous")
    assert not accessibility_violations(browser)
    press(browser, "New token")
    fill(browser, "dialog [name=Description]", "dashboard")
    tick(browser, "web-reader")
    press(browser, "Create", "dialog")
    shows(browser, "Copy the secret now", within="dialog")
    secret = text(browser, "dialog code")
    browser.run("navigator.clipboard.writeText = async (text) => { window.copied = text; }")
    press(browser, "Copy", "dialog")
    browser.until(f"window.copied === {js(secret)}")
    confirm(browser, "Close")
    browser.until(f"!document.body.innerHTML.includes({js(secret)})")
    token = get(address, "/v1/acl/token/self", secret)
    assert [policy["Name"] for policy in token["Policies"]] == ["web-reader"], token
    assert token["ExpirationTime"], token
    press(browser, "web-reader")
    shows(browser, rules, "dashboard")

    use_token(browser, secret)
    shows(browser, "dashboard", within="header")
    visit(browser, address, "services")
    shows(browser, "web", "Not permitted to see every service")
    assert "billing" not in text(browser)
    visit(browser, address, "files")
    disabled_because(browser, "Reload config", "agent:write")

    use_token(browser, root)
    visit(browser, address, "access")
    press(browser, "Revoke", row="dashboard")
    confirm(browser, "Revoke")
    try:
        get(address, "/v1/acl/token/self", secret)
    except urllib.error.HTTPError as error:
        assert error.code == 403, error
    else:
        raise AssertionError("the token still works")

    disabled_because(browser, "Revoke", "cannot revoke itself", row="in use here")
    other = json.loads(api(address, "PUT", "/v1/acl/token", {"Policies": [{"Name": "global-management"}]}, root))
    use_token(browser, other["SecretID"])
    visit(browser, address, "keys/config%2Fcolor")
    fill(browser, "textarea", "unsaved")
    api(address, "DELETE", f"/v1/acl/token/{other['AccessorID']}", token=root)
    shows(browser, "The token is invalid or has expired")
    use_token(browser, root)
    browser.until("document.querySelector('textarea')?.value === 'unsaved'")

    # The default token applies to reads, but never to the routes under /admin/.
    api(address, "PUT", "/v1/agent/token/default", {"Token": root}, root)
    use_token(browser, "")
    visit(browser, address, "services")
    shows(browser, "billing")
    lacks(browser, "Not permitted")
    checks = [{"resource": resource, "level": "write"} for resource in ["key_prefix", "management", "agent"]]
    assert json.loads(api(address, "POST", "/status/caller", checks)) == [True, False, False]


def cut_off(browser, address):
    visit(browser, address, "services")
    browser.until("/The data on this page is \\d+ s old/.test(document.querySelector('main').innerText)")
    shows(browser, "billing", "web")


main(globals())
