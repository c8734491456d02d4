"""The pages of keys and locks. Each action is checked through the API."""

import json
import os
import tempfile
from base64 import b64decode, b64encode
from urllib.parse import quote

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

MAX_FLAGS = 2**64 - 1
EDITOR = "main textarea"
SEARCH = "main [type=search]"
ODD_NAMES = [b"/lead", b"trail/", b"a//b", b"a/../b", b"./x", b"..", b"50%25 ?#+&=", b" space ", b"\xff\xfe/\x80",
             b"new\nline", "\ufeffbl\u00e5".encode(), b"create", HOSTILE.encode()]


def b64(data):
    return b64encode(data).decode()


def etcd(address, call, **body):
    return json.loads(api(address, "POST", f"/v3/{call}", body))


def put(address, key, value=b"", **options):
    etcd(address, "kv/put", key=b64(key), value=b64(value), **options)


def stored(address, prefix=b""):
    """Returns the values by key."""
    rows = etcd(address, "kv/range", key=b64(b"\0"), range_end=b64(b"\0")).get("kvs", [])
    values = {b64decode(row["key"]): b64decode(row.get("value", "")) for row in rows}
    return {key: value for key, value in values.items() if key.startswith(prefix)}


def metadata(address, key):
    return get(address, f"/status/keys?key={quote(key, safe='')}")["entries"][0]


def open_key(browser, address, key):
    visit(browser, address, f"keys/{quote(key, safe='')}?open=key")


def lists(browser, *names):
    eventually(lambda: column(browser, "Name") == list(names))


def replace(browser, old, new):
    """Selects some text in the editor, and types over it."""
    browser.until(f"document.querySelector({js(EDITOR)})?.value.includes({js(old)})")
    browser.run(f"""{{ const editor = document.querySelector({js(EDITOR)});
        const at = editor.value.indexOf({js(old)});
        editor.focus();
        editor.setSelectionRange(at, at + {len(old)}); }}""")
    browser.call("Input.insertText", text=new)


def save(browser, verb="Save"):
    press(browser, verb)
    confirm(browser, verb)


def download(browser, label):
    with tempfile.TemporaryDirectory() as folder:
        browser.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=folder)
        press(browser, label)
        finished = lambda: [name for name in os.listdir(folder) if not name.endswith(".crdownload") and name[0] != "."]
        with open(os.path.join(folder, eventually(finished)[0]), "rb") as file:
            return file.read()


def choose(browser, content):
    """Opens the import dialog, and chooses a file with these bytes or entries."""
    content = content if isinstance(content, bytes) else json.dumps(content).encode()
    browser.run("document.querySelector('dialog').close()")
    press(browser, "Import")
    browser.until("document.querySelector('dialog[open] input')")
    browser.run(f"""{{ const files = new DataTransfer();
        files.items.add(new File([Uint8Array.from(atob({js(b64(content))}), (c) => c.charCodeAt(0))], "keys.json"));
        const input = document.querySelector("dialog input");
        input.files = files.files;
        input.dispatchEvent(new Event("change")); }}""")


def folders(browser, address):
    for start in (0, 60):
        api(address, "PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": f"a/k{n:03}", "Value": b64(b"x" * n)}}
                                        for n in range(start, start + 60)])
    for key in (b"a/", b"a/sub/Needle", b"a", b"ab", b"a0"):
        put(address, key)
    visit(browser, address, "keys")
    lists(browser, "a/", "a", "a0", "ab")
    press(browser, "a/")
    shows(browser, "122 keys", "1–50 of 122")
    assert column(browser, "Name")[:3] == ["sub/", "a/", "k000"]
    assert not (found := accessibility_violations(browser)), found
    press(browser, "Last")
    lists(browser, *(f"k{n:03}" for n in range(98, 120)))
    press(browser, "Size")
    press(browser, "Size")
    eventually(lambda: column(browser, "Size")[:2] == ["119 bytes", "118 bytes"])
    fill(browser, SEARCH, "nothing")
    shows(browser, "No key matches")
    fill(browser, SEARCH, "needle")
    lists(browser, "sub/Needle")
    assert column(browser, "Revision") == [str(metadata(address, b"a/sub/Needle")["revision"])]

    # Two lines of the status stream span the second that the page leaves between two listings.
    browser.run("""{ const send = fetch;
        window.listings = 0;
        window.fetch = (url, ...rest) => (listings += url.includes("search="), send(url, ...rest)); }""")
    for _ in range(2):
        put(address, b"elsewhere")
        revision = metadata(address, b"elsewhere")["revision"]
        script = f"import('./api.js').then(({{ status }}) => status.revision >= {revision})"
        eventually(lambda script=script: browser.run(script))
    put(address, b"a/needle")
    shows(browser, "123 keys")
    assert browser.run("listings") == 1

    press(browser, "Delete folder")
    shows(browser, "This deletes 123 keys", within="dialog")
    put(address, b"a/late")
    press(browser, "Delete 123 keys", "dialog")
    shows(browser, "Nothing was done", "This deletes 124 keys", within="dialog")
    assert len(stored(address, b"a/")) == 124
    confirm(browser, "Delete 124 keys")
    assert list(stored(address)) == [b"a", b"a0", b"ab", b"elsewhere"]

    visit(browser, address, "keys/app/")
    for value in ("one\n", "two"):
        press(browser, "New key")
        assert browser.run("document.querySelector('dialog [name=key]').value") == "app/"
        fill(browser, "dialog [name=key]", "app/../x %41?")
        fill(browser, "dialog [name=value]", value)
        press(browser, "Create", "dialog")
        if value == "two":
            shows(browser, "already exists", within="dialog")
        else:
            shows(browser, "Created at revision")
            press(browser, "app")
            shows(browser, "Delete folder")
        assert stored(address, b"app/") == {b"app/../x %41?": b"one\n"}


def names(browser, address):
    """Each name is reached by its link, edited and deleted, and no other key changes."""
    expected = {key: b"old" for key in [*ODD_NAMES, b"lead", b"trail/x", b"a/b", b"b", b"x"]}
    for key in expected:
        put(address, key, b"old")
    for key in ODD_NAMES:
        visit(browser, address, "keys/" + quote(key[:key.rfind(b"/") + 1], safe=""))
        revision = js(str(metadata(address, key)["revision"]))
        browser.until(f"""((link) => link && (link.click(), true))([...document.querySelectorAll("main a.leaf")]
            .find((link) => link.closest("tr").lastChild.innerText.trim() === {revision}))""")
        replace(browser, "old", "new")
        save(browser)
        assert stored(address) == {**expected, key: b"new"}, key
        shows(browser, f"Revision\n{metadata(address, key)['revision']}")
        press(browser, "Delete")
        confirm(browser, "Delete")
        del expected[key]
        assert stored(address) == expected, key


def values(browser, address):
    for at, value in enumerate([b"a\r\nOLD\r\n", b"\xef\xbb\xbfOLD\r\nb\nc\rd\r\nOLD", b"\n\nOLD \t\n\n",
                                "OLD\u00a0\u2028\U0001f41f\x1b".encode()]):
        key = b"text/%d" % at
        put(address, key, value)
        open_key(browser, address, key)
        for _ in range(value.count(b"OLD")):
            replace(browser, "OLD", "new")
        save(browser)
        assert stored(address)[key] == value.replace(b"OLD", b"new"), stored(address)[key]
    open_key(browser, address, b"text/0")
    replace(browser, "new", "b\nc")
    save(browser)
    assert stored(address)[b"text/0"] == b"a\r\nb\r\nc\r\n"

    session = json.loads(api(address, "PUT", "/v1/session/create", {}))["ID"]
    api(address, "PUT", f"/v1/kv/held?flags={MAX_FLAGS}&acquire={session}", "x")
    lease = etcd(address, "lease/grant", TTL=600, ID=str(2**63 - 1))["ID"]
    put(address, b"held", b"first", lease=lease)
    open_key(browser, address, b"held")
    shows(browser, str(MAX_FLAGS), session, lease)
    replace(browser, "first", "second")
    press(browser, "Save")
    shows(browser, "- first", "+ second", "/v3/kv/txn", within="dialog")
    confirm(browser, "Save")
    held = metadata(address, b"held")
    assert (held["flags"], held["session"], held["lease"]) == (str(MAX_FLAGS), session, lease)

    shows(browser, f"Revision\n{held['revision']}")
    replace(browser, "second", "mine")
    press(browser, "Save")
    shows(browser, "+ mine", within="dialog")
    put(address, b"held", b"theirs")
    press(browser, "Save", "dialog")
    shows(browser, "Nothing was written", within="dialog")
    confirm(browser, "Cancel")
    shows(browser, "while you were editing")
    assert stored(address)[b"held"] == b"theirs"
    save(browser, "Overwrite")
    assert stored(address)[b"held"] == b"mine"
    press(browser, "Show history")
    shows(browser, "- theirs\n+ mine", "- first\n+ second")
    replace(browser, "mine", "typo")
    assert not (found := accessibility_violations(browser)), found
    press(browser, "Discard")
    browser.until(f"document.querySelector({js(EDITOR)}).value === 'mine'")
    save(browser, "Restore")
    assert stored(address)[b"held"] == b"theirs"
    for version in range(6):
        put(address, b"held", b"%d" % version)
    shows(browser, "version 12,")
    press(browser, "Show older versions")
    shows(browser, "version 1,")
    press(browser, "Hide history")
    lacks(browser, "version 12,")

    put(address, b"json", b'{"2":12345678901234567890,"1":[1.10,"no"],"1":{}}')
    open_key(browser, address, b"json")
    press(browser, "JSON")
    shows(browser, '{\n  "2": 12345678901234567890,\n  "1": [\n    1.10,\n    "no"\n  ],\n  "1": {}\n}')
    press(browser, "YAML")
    shows(browser, '"2": 12345678901234567890\n"1":\n  - 1.10\n  - "no"\n"1": {}')
    put(address, b"json", b"a: 010 # octal\n")
    shows(browser, "a: 010 # octal", "Shown as stored")

    open_key(browser, address, b"binary")
    save(browser, "Create")
    assert stored(address)[b"binary"] == b""
    put(address, b"binary", bytes(range(256)))
    shows(browser, "0000f0  f0 f1")
    assert download(browser, "Download") == bytes(range(256))
    press(browser, "Base64")
    fill(browser, EDITOR, b64(b"\xff\x00\r"))
    save(browser)
    assert stored(address)[b"binary"] == b"\xff\x00\r"


def syntax(browser, address):
    for at, (old, new, broken) in enumerate([
        ('{"a": 1}', '{"a": 1,}', "JSON"),
        ("a: [1]", "a: [1", "YAML"),
        ('{"a": 1}', '{"a": 2}', None),
        ('{"a": 1', '{"a": 2', None),
        ("Back soon", "Back: at: noon", None),
        ("5", "five", None),
    ]):
        key = b"value-%d" % at
        put(address, key, old.encode())
        open_key(browser, address, key)
        replace(browser, old, new)
        press(browser, "Save")
        if broken:
            shows(browser, f"was valid {broken}", "line", within="dialog .warning")
            assert browser.run("document.activeElement.innerText") == "Cancel"
        confirm(browser, "Save anyway" if broken else "Save")
        assert stored(address)[key] == new.encode()

    browser.call("Network.enable")
    browser.call("Network.setBlockedURLs", urls=["*/status/syntax"])
    put(address, b"unchecked", b"[1]")
    open_key(browser, address, b"unchecked")
    replace(browser, "1]", "2")
    save(browser)
    assert stored(address)[b"unchecked"] == b"[2"


def transfer(browser, address):
    contents = [bytes(range(256)), b"", b"a\r\nb\n", b"\xef\xbb\xbf1e400"]
    pairs = {key: (contents[at % 4], MAX_FLAGS - at) for at, key in enumerate(ODD_NAMES)}
    name = lambda key: {"key64": b64(key)} if b"\xff" in key else {"key": key.decode()}
    entries = [{**name(key), "flags": flags, "value": b64(value)} for key, (value, flags) in pairs.items()]
    visit(browser, address, "keys")
    disabled_because(browser, "Export", "no visible keys")
    press(browser, "Import")
    press(browser, "Import", "dialog")
    shows(browser, "Choose a file", within="dialog")
    choose(browser, entries)
    shows(browser, f"Create\n{len(entries)}:", "2 transactions", within="dialog")
    assert not stored(address)
    press(browser, "Import", "dialog")
    shows(browser, f"{len(entries)} keys imported", within="dialog")
    state = lambda: {key: (value, int(metadata(address, key)["flags"])) for key, value in stored(address).items()}
    assert state() == pairs, state()
    confirm(browser, "Close")
    exported = download(browser, "Export")
    assert sorted(json.loads(exported), key=str) == sorted(entries, key=str), exported
    choose(browser, exported.decode().encode("utf-16"))
    shows(browser, f"Unchanged\n{len(entries)}", within="dialog")

    valid = {"key": "create", "value": "eA=="}
    invalid = [{"value": "not base64!"}, {"Value": "eA=="}, {"flags": -1}, {"flags": 2**64}, {"flags": 1.5},
               {"key": ""}, {"key": "create"}, {"key": "\ud800"}, {"namespace": "team"}]
    files = [([valid, {"key": "other", **fields}], "Entry 2") for fields in invalid]
    for content, error in [*files, (b"", "is empty"), (b"[{", "not JSON"), (b"{}", "not a list")]:
        choose(browser, content)
        press(browser, "Import", "dialog")
        shows(browser, error, within="dialog [role=alert]")
    assert state() == pairs

    # Flags decide which API writes. With either, a conflict on one key stops all.
    for flags in (0, 7):
        choose(browser, [{"key": f"{flags}/{n}", "flags": flags, "value": "eA=="} for n in (1, 2)])
        shows(browser, "Create\n2:", "all of these keys or none", within="dialog")
        put(address, b"%d/2" % flags, b"theirs")
        press(browser, "Import", "dialog")
        shows(browser, "0 of 2 keys written", "since the preview", "Overwrite\n1:", within="dialog")
        assert stored(address, b"%d/" % flags) == {b"%d/2" % flags: b"theirs"}

    lease = etcd(address, "lease/grant", TTL=600)["ID"]
    put(address, b"leased", lease=lease)
    choose(browser, [{"key": "leased", "flags": 1}])
    shows(browser, "has a lease", within="dialog")
    choose(browser, [{"key": key, "value": "eA=="} for key in ["leased", *(f"many/{n}" for n in range(200))]])
    press(browser, "Import", "dialog")
    shows(browser, "201 keys imported", within="dialog")
    assert (stored(address)[b"leased"], metadata(address, b"leased")["lease"]) == (b"x", lease)
    assert len(stored(address, b"many/")) == 200


def hold_locks(address):
    session = {"Name": "backup", "Behavior": "delete", "LockDelay": "20s"}
    session = json.loads(api(address, "PUT", "/v1/session/create", session))["ID"]
    for key in ("app/leader", "secret/leader"):
        api(address, "PUT", f"/v1/kv/{key}?acquire={session}", "x")
    for lease in (10, 11):
        etcd(address, "lease/grant", TTL=600, ID=lease)
        put(address, b"jobs/%x" % lease, b"worker %d" % lease, lease=lease)


def locks(browser, address):
    hold_locks(address)
    visit(browser, address, "locks")
    lists(browser, "app/leader", "jobs", "secret/leader")
    assert not (found := accessibility_violations(browser)), found
    fill(browser, "main select", "lease")
    lists(browser, "jobs")
    press(browser, "Release")
    shows(browser, "revokes the lease 10", "next waiter acquires", within="dialog")
    confirm(browser, "Release")
    assert list(stored(address, b"jobs/")) == [b"jobs/b"]
    shows(browser, "worker 11")
    fill(browser, "main select", "Any kind")
    fill(browser, SEARCH, "backup")
    lists(browser, "app/leader", "secret/leader")
    press(browser, "Release", row="app/leader")
    shows(browser, "1 other key are deleted", "for 20 s", within="dialog")

    # The lock changes hands while the dialog is open.
    holder = get(address, "/v1/kv/app/leader")[0]["Session"]
    api(address, "PUT", f"/v1/kv/app/leader?release={holder}", "")
    press(browser, "Release", "dialog")
    shows(browser, "Nothing was done", within="dialog")
    assert get(address, "/v1/kv/secret/leader")[0]["Session"] == holder
    assert api(address, "PUT", f"/v1/kv/app/leader?acquire={holder}", "").strip() == "true"
    confirm(browser, "Release")
    assert (list(stored(address)), get(address, "/v1/session/list")) == ([b"jobs/b"], [])


def permissions(browser, address):
    hold_locks(address)
    put(address, b"app/own/x", b"old")
    api(address, "POST", "/admin/acl", {"enabled": True, "default_policy": "deny"})
    manager = json.loads(api(address, "PUT", "/v1/acl/bootstrap"))["SecretID"]
    rules = 'key_prefix "app/" { policy = "read" } key_prefix "app/own/" { policy = "write" }'
    api(address, "PUT", "/v1/acl/policy", {"Name": "app", "Rules": rules}, manager)
    token = json.loads(api(address, "PUT", "/v1/acl/token", {"Policies": [{"Name": "app"}]}, manager))["SecretID"]
    visit(browser, address)
    press(browser, "Continue without a token")
    for page in ("locks", "keys/app%2Fleader", "keys"):
        visit(browser, address, page)
        shows(browser, "Not permitted")
        assert not any(words in text(browser) for words in ("No lock is held", "no keys", "does not exist"))
    for label in ("New key", "Import"):
        disabled_because(browser, label, "key:write")
    use_token(browser, token)
    lists(browser, "app/")
    shows(browser, "2 visible keys", "Not permitted to see every key")
    assert [entry["key"] for entry in json.loads(download(browser, "Export"))] == ["app/leader", "app/own/x"]
    shows(browser, "not included", within="#notice")
    fill(browser, SEARCH, "leader")
    lists(browser, "app/leader")
    press(browser, "app/leader")
    disabled_because(browser, "Delete", "key:write")
    browser.until(f"document.querySelector({js(EDITOR)})?.readOnly")
    press(browser, "app")
    disabled_because(browser, "Delete folder", "key:write")
    open_key(browser, address, b"app/own/x")
    replace(browser, "old", "new")
    save(browser)
    assert api(address, "GET", "/v1/kv/app/own/x?raw", token=manager) == "new"
    visit(browser, address, "locks")
    lists(browser, "app/leader")
    disabled_because(browser, "Release", "session:write")


def etcd_users(browser, address):
    for key in (b"app/x", b"secret/x"):
        put(address, key, b"old")
    for name in ("root", "app"):
        etcd(address, "auth/role/add", name=name)
        etcd(address, "auth/user/add", name=name, password="secret")
        etcd(address, "auth/user/grant", user=name, role=name)
    permission = {"permType": "READWRITE", "key": b64(b"app/"), "range_end": b64(b"app0")}
    etcd(address, "auth/role/grant", name="app", perm=permission)
    etcd(address, "auth/enable")
    token = etcd(address, "auth/authenticate", name="app", password="secret")["token"]
    visit(browser, address, "keys")
    fill(browser, ".login [name=user]", "app")
    press(browser, "Log in")
    shows(browser, "authentication failed", within=".login")
    fill(browser, ".login [name=password]", "secret")
    press(browser, "Log in")
    lists(browser, "app/")
    shows(browser, "1 visible key")
    open_key(browser, address, b"app/x")
    replace(browser, "old", "new")
    save(browser)
    assert api(address, "GET", "/v1/kv/app/x?raw", token=token) == "new"
    root = etcd(address, "auth/authenticate", name="root", password="secret")["token"]
    api(address, "POST", "/v3/auth/user/delete", {"name": "app"}, root)
    shows(browser, "invalid or has expired", within=".login")


if __name__ == "__main__":
    main(globals())
