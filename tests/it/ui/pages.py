"""What the browser tests share. A script that calls `main` runs as: SCRIPT TEST ADDRESS..."""

import json
import os
import sys
import urllib.request

from browser import Browser
from harness.wait import wait_until

HOSTILE = "<img src=x onerror=document.title='broken'>"
js = json.dumps


def api(address, method, path, body=None, token=None):
    """Returns the text of the response. A body that is not text or bytes is sent as JSON."""
    if body is not None and not isinstance(body, bytes):
        body = (body if isinstance(body, str) else json.dumps(body)).encode()
    header = "Authorization" if path.startswith("/v3/") else "X-Consul-Token"
    headers = {header: token} if token else {}
    request = urllib.request.Request(f"http://{address}{path}", body, headers, method=method)
    with urllib.request.urlopen(request, timeout=30) as response:
        return response.read().decode()


def get(address, path, token=None):
    return json.loads(api(address, "GET", path, token=token))


def eventually(condition, seconds=60):
    return wait_until(str(condition.__code__), condition, seconds, interval=0.05, retry_on=())


def visit(browser, address, page=""):
    """Opens a page, such as `services?q=web`, and waits until it has loaded."""
    url = f"http://{address}/ui/#/{page}"
    if browser.run("location.href") != url:
        browser.run("document.querySelector('main')?.replaceChildren()")
        browser.open(url)
    browser.until(f"location.origin === {js(f'http://{address}')} && document.querySelector('main h1')")
    settled(browser)


def settled(browser):
    browser.until("!document.querySelector('main [aria-busy], main [title^=Checking]')"
                  " && !document.querySelector('main').innerText.includes('Checking permissions')")


def text(browser, within="main"):
    return browser.run(f"document.querySelector({js(within)})?.innerText ?? ''")


def shows(browser, *words, within="main"):
    """Waits until the element has all of these words."""
    for word in words:
        browser.until(f"document.querySelector({js(within)})?.innerText.includes({js(word)})")


def lacks(browser, word, within="main"):
    browser.until(f"!document.querySelector({js(within)}).innerText.includes({js(word)})")


def control(label, within="main", row=None):
    """Returns the expression for a button or a link, in the table row that contains `row`."""
    in_row = f" && one.closest('tr')?.innerText.includes({js(row)})" if row else ""
    return (f"[...document.querySelectorAll({js(within + ' :is(button, a)')})]"
            f".find((one) => one.innerText.trim() === {js(label)}{in_row})")


def press(browser, label, within="main", row=None):
    """Clicks a button or a link, once it is enabled."""
    browser.until(f"""((one) => one && !one.matches(':disabled, [aria-disabled]') && (one.click(), true))
        ({control(label, within, row)})""")


def confirm(browser, label):
    """Presses a button of the dialog, and waits until the dialog has closed."""
    press(browser, label, "dialog[open]")
    browser.until("!document.querySelector('dialog').open")


def disabled_because(browser, label, reason, row=None):
    button = control(label, row=row)
    browser.until(f"{button}?.matches('[aria-disabled]') && {button}.title.includes({js(reason)})")


def fill(browser, selector, value):
    """Replaces the text of a field as typing does, or chooses the option of a menu by its text."""
    field = f"document.querySelector({js(selector)})"
    browser.until(field)
    if browser.run(f"{field}.tagName") == "SELECT":
        browser.until(f"[...{field}.options].some((option) => option.text === {js(value)})")
        browser.run(f"""{field}.value = [...{field}.options].find((option) => option.text === {js(value)}).value;
            for (const type of ["input", "change"]) {field}.dispatchEvent(new Event(type, {{ bubbles: true }}))""")
    else:
        browser.run(f"{field}.focus(); {field}.select(); document.execCommand('delete')")
        browser.call("Input.insertText", text=value)


def tick(browser, label):
    """Toggles a checkbox of the dialog."""
    found = f"[...document.querySelectorAll('dialog[open] label')].find((one) => one.innerText === {js(label)})"
    browser.until(found)
    browser.run(f"{found}.click()")


def column(browser, title, within="main"):
    """Returns the cells below a header, in the first table that has it."""
    return browser.run(f"""((header) => header ? [...header.closest("table").tBodies[0].rows]
        .map((row) => row.cells[header.cellIndex].innerText.trim()) : [])
        ([...document.querySelectorAll({js(within + " th")})].find((th) => th.innerText === {js(title)}))""")


def use_token(browser, secret):
    press(browser, "Token", "header")
    fill(browser, "dialog [name=secret]", secret)
    confirm(browser, "Use it")


def accessibility_violations(browser):
    """Checks the open page with axe: wide and light, and at 360 px and dark."""
    if not browser.run("'axe' in window"):
        with open(os.environ["AXE"], encoding="utf-8") as file:
            browser.run(file.read() + "; true")
    found = []
    for width, dark in [(360, True), (1280, False)]:
        browser.resize(width, 800)
        browser.theme(dark)
        if browser.run(f"document.documentElement.scrollWidth > {width}"):
            found.append(f"wider than {width} px")
        rules = browser.run("""axe.run().then(({ violations }) => violations.map(
            ({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html).join(" ")}`))""")
        found += [f"at {width} px: {rule}" for rule in rules]
    return found


def main(tests):
    """Runs the function of `tests` that the command line names. A script error fails the test."""
    test, *addresses = sys.argv[1:]
    browser = Browser(width=1280)
    try:
        tests[test](browser, *addresses)
        assert not browser.errors, browser.errors
    except Exception:
        print("failed requests:", *browser.failed_requests[-20:], sep="\n", file=sys.stderr)
        raise
    finally:
        browser.close()
    print("done")
