"""What an operator does on the page. usage: page.py TEST ADDRESS..."""

import base64
import json
import os
import sys
import urllib.request

from browser import Browser

PAGES = ["", "services", "service/web", "service/billing", "keys", "keys/config%2Fcolor", "upstreams",
         "files", "nodes", "locks", "access", "log"]
HOSTILE = "<img src=x onerror=document.title='broken'>"


def api(address, method, path, body=None):
    data = None if body is None else body.encode()
    request = urllib.request.Request(f"http://{address}{path}", data, method=method)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return answer.read().decode()


def text(value):
    return json.dumps(value)


def shows(browser, *words):
    """Waits until the page has all of these words."""
    for word in words:
        browser.until(f"document.querySelector('main')?.innerText.includes({text(word)})")


def press(browser, label, within="main"):
    """Clicks the first button of that name."""
    button = f"[...document.querySelectorAll({text(within + ' button')})]" \
             f".find((button) => button.innerText === {text(label)})"
    browser.until(button)
    browser.run(f"{button}.click()")


def accessible(browser, address):
    with open(os.environ["AXE"], encoding="utf-8") as file:
        axe = file.read()
    api(address, "PUT", "/v1/session/create", '{"Name": "backup"}')
    browser.open(f"http://{address}/ui/")
    shows(browser, "billing")
    browser.run(axe + "; true")
    found = []
    for page in PAGES:
        browser.run(f"location.hash = {text('#/' + page)}")
        browser.until("document.querySelector('main h1') && !/Reading/.test(document.body.innerText)")
        for width, dark in [(1100, False), (360, True)]:
            browser.resize(width, 800)
            browser.theme(dark)
            if browser.run("document.documentElement.scrollWidth > innerWidth"):
                found.append(f"{page} is wider than {width} px")
            rules = browser.run("""axe.run().then(({ violations }) => violations.map(
                ({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html).join(" ")}`))""")
            found += [f"{page} at {width} px: {rule}" for rule in rules]
    assert not found, "\n".join(found)


def mend(browser, address):
    browser.open(f"http://{address}/ui/")
    shows(browser, "billing", "no healthy instance", 'waiting for the key "db/password"')
    first = browser.run("document.querySelector('main .rows').innerText")
    assert first.startswith("failed"), first

    # A service that appears later is there without a reload, and its name is text.
    browser.run("location.hash = '#/services'")
    api(address, "PUT", "/v1/agent/service/register", text({"ID": "x", "Name": HOSTILE}))
    shows(browser, HOSTILE)

    browser.run("location.hash = '#/service/web'")
    press(browser, "Maintenance")
    shown = browser.run("document.querySelector('dialog code').innerText")
    assert shown.startswith("curl -X PUT") and "/v1/agent/service/maintenance/web" in shown, shown
    press(browser, "Start maintenance", "dialog")
    shows(browser, "maintenance")
    checks = api(address, "GET", "/v1/health/checks/web")
    assert "_service_maintenance:web" in checks, checks
    press(browser, "End maintenance")
    press(browser, "End maintenance", "dialog")
    shows(browser, "1 passing")

    # What is typed replaces only what was seen.
    browser.run("location.hash = '#/keys/config%2Fcolor'")
    browser.until("document.querySelector('textarea')?.value === 'blue'")
    browser.run("document.querySelector('textarea').select()")
    browser.call("Input.insertText", text="green")
    api(address, "PUT", "/v1/kv/config/color", "red")
    shows(browser, "was written meanwhile")
    press(browser, "Save")
    press(browser, "Write", "dialog")
    browser.until("document.querySelector('dialog .error').innerText.includes('nothing was changed')")
    press(browser, "Cancel", "dialog")
    press(browser, "Discard")
    browser.until("document.querySelector('textarea').value === 'red'")
    browser.run("document.querySelector('textarea').select()")
    browser.call("Input.insertText", text="green")
    press(browser, "Save")
    press(browser, "Write", "dialog")
    browser.until("!document.querySelector('dialog').open")
    assert api(address, "GET", "/v1/kv/config/color?raw") == "green"
    press(browser, "Show the history")
    shows(browser, "- red\n+ green", "- blue\n+ red")

    # What is ejected by hand says until when, and comes back.
    browser.run("location.hash = '#/upstreams'")
    press(browser, "Eject")
    shown = browser.run("document.querySelector('dialog code').innerText")
    assert shown.startswith("remora upstreams pair --eject pair-1 --for 10m"), shown
    press(browser, "Eject", "dialog")
    shows(browser, "an operator has ejected it", "until ")
    press(browser, "Readmit")
    press(browser, "Readmit", "dialog")
    browser.until("!/ejected/.test(document.querySelector('main').innerText)")

    # The key that a file waits for is written where the file is seen.
    browser.run("location.hash = '#/files'")
    press(browser, "Write db/password")
    browser.run("document.querySelector('dialog [name=value]').focus()")
    browser.call("Input.insertText", text="secret")
    press(browser, "Create", "dialog")
    shows(browser, "written")
    assert api(address, "GET", "/v1/kv/db/password?raw") == "secret"
    shows(browser, "reads db/password")
    press(browser, "Render now")
    press(browser, "Render", "dialog")
    shows(browser, "rendered")
    browser.run("location.hash = '#/keys/db%2Fpassword'")
    shows(browser, "Read on mend by")

    browser.run("location.hash = '#/service/web'")
    shows(browser, "next in", ".node.dc1.remora.")

    assert browser.run("document.title").endswith("· Remora")


def import_keys(browser, address):
    def choose(entries):
        browser.open(f"http://{address}/ui/#/keys")
        press(browser, "Import")
        browser.run(f"""{{ const files = new DataTransfer();
            files.items.add(new File([{text(json.dumps(entries))}], "keys.json"));
            document.querySelector("dialog input").files = files.files; }}""")
        press(browser, "Import", "dialog")

    def stored():
        rows = json.loads(api(address, "GET", "/v1/kv/in/?recurse"))
        return [{"key": row["Key"], "flags": row["Flags"], "value": row["Value"] or ""} for row in rows]

    values = {"binary": bytes(range(256)), "empty": b"", "lines ?#%": b"a\r\nb\n", "text": "bl\u00e5".encode()}
    entries = [{"key": f"in/{name}", "flags": 2**64 - 1 - index, "value": base64.b64encode(value).decode()}
               for index, (name, value) in enumerate(values.items())]
    choose(entries)
    browser.until("/4 keys imported/.test(document.querySelector('dialog').innerText)")
    assert stored() == entries, stored()

    for invalid in ({"value": "not base64!"}, {"Value": "eA=="}, {"flags": -1}, {"key": "in/../x"}):
        browser.run("document.querySelector('dialog').close()")
        choose([{"key": "in/text", "value": "eA=="}, {"key": "in/other", **invalid}])
        browser.until("/Nothing was imported. Entry 2/.test(document.querySelector('dialog').innerText)")
        assert stored() == entries, invalid


def cut_off(browser, address):
    browser.open(f"http://{address}/ui/")
    browser.until("/this view is \\d+ s old/.test(document.querySelector('header')?.innerText)")
    browser.run("location.hash = '#/services'")
    shows(browser, "billing", "web")


def main():
    test, *addresses = sys.argv[1:]
    browser = Browser()
    try:
        globals()[test](browser, *addresses)
        assert not browser.errors, browser.errors
    finally:
        browser.close()
    print("done")


main()
