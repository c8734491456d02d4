"""The login, and the forms for policies, roles and tokens. Each write is checked through the API."""

import json
import os
import subprocess

from harness.server import Server
from pages import (
    HOSTILE,
    accessibility_violations,
    api,
    confirm,
    control,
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

RULES = "dialog [name=Rules]"
IDENTITIES = {"ServiceIdentities": [{"ServiceName": "web", "Datacenters": ["dc1"]}],
              "NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}]}


class Acls:
    """Enables ACLs that deny by default, and calls their API with the management token."""

    def __init__(self, address):
        api(address, "POST", "/admin/acl", {"enabled": True, "default_policy": "deny"})
        self.address = address
        self.root = json.loads(api(address, "PUT", "/v1/acl/bootstrap"))["SecretID"]

    def get(self, path):
        return get(self.address, f"/v1/acl/{path}", self.root)

    def put(self, path, **fields):
        return json.loads(api(self.address, "PUT", f"/v1/acl/{path}", fields, self.root))

    def update(self, path, **fields):
        return self.put(path, **self.get(path) | fields)

    def delete(self, path):
        api(self.address, "DELETE", f"/v1/acl/{path}", token=self.root)


def log_in(browser, secret):
    fill(browser, ".login [name=secret]", secret)
    press(browser, "Log in")


def names(items):
    return sorted(item["Name"] for item in items)


def changed_fields(old, new):
    return {name for name in old | new if old.get(name) != new.get(name)} - {"Hash", "ModifyIndex"}


def login(browser, address):
    api(address, "PUT", "/v1/kv/color", "blue")
    acls = Acls(address)
    for page in ["", "services", "service/web", "nodes", "node/access", "locks", "access", "upstreams", "files",
                 "log", "keys"]:
        visit(browser, address, page)
        assert text(browser, "h1") == "Log in" and not text(browser, "main .banner"), page
    log_in(browser, "wrong")
    shows(browser, "Enter its SecretID", within=".login [role=alert]")
    assert not (found := accessibility_violations(browser)), found
    token = acls.put("token", Policies=[{"Name": "global-management"}])
    log_in(browser, token["SecretID"])
    shows(browser, "color")

    acls.delete(f"token/{token['AccessorID']}")
    shows(browser, "invalid or has expired", within=".login")
    press(browser, "Continue without a token")
    shows(browser, "Not permitted")
    browser.reload()
    shows(browser, "Not permitted")
    use_token(browser, acls.root)
    use_token(browser, "")
    shows(browser, "restricts anonymous access", within=".login")


def policies(browser, address):
    acls = Acls(address)
    visit(browser, address, "access")
    log_in(browser, acls.root)
    press(browser, "New policy")
    fill(browser, "dialog [name=Name]", "app")
    valid = f'# "raed" {HOSTILE}\nkey "raed" {{ policy = "read" }}\n'
    for rules, error, line in [
        ('node "a" { policy = = }', "At 3:", 3),
        ('\nservise "a" { policy = "read" }', "write `service`", 4),
        ('node "a" {}', "Invalid node policy", 3),
        ('\nservice "a" {\n  policy = "raed"\n}', "Invalid service policy", 5),
    ]:
        fill(browser, RULES, valid + rules)
        press(browser, "Create", "dialog")
        shows(browser, error, within="dialog [role=alert]")
        assert text(browser, f".lines .critical:nth-child({line})"), rules
        assert browser.run("document.activeElement.value") == valid + rules
    assert not (found := accessibility_violations(browser)), found
    fill(browser, RULES, valid)
    confirm(browser, "Create")
    policy = acls.get("policy/name/app")
    assert policy["Rules"] == valid
    path = f"policy/{policy['ID']}"

    press(browser, "app")
    shows(browser, HOSTILE)
    press(browser, "Edit", ".page-header")
    fill(browser, RULES, 'acl = "read"')
    theirs = acls.update(path, Rules=f"# {HOSTILE}", Description="theirs", Datacenters=["dc1"])
    press(browser, "Save", "dialog")
    shows(browser, "another client has changed", HOSTILE, within="dialog [role=alert]")
    assert acls.get(path) == theirs
    confirm(browser, "Save")
    assert changed_fields(theirs, acls.get(path)) == {"Rules"}
    shows(browser, 'acl = "read"')

    acls.put("role", Name="deployer", Policies=[{"Name": "app"}])
    remora = os.environ["REMORA"]
    token = subprocess.check_output(
        [remora, "join-token", "--policy", "app", "--http-addr", address, "--token", acls.root], text=True)
    # It ends with the test's PID namespace.
    command = [remora, "agent", "--node", "edge-1", "--join", address.replace(":8500", ":8300")]
    Server(command, "127.0.0.1", os.devnull, token).start()
    shows(browser, "edge-1")
    press(browser, "Delete")
    shows(browser, "0 tokens and 1 role (deployer)", "templates of edge-1", within="dialog")
    confirm(browser, "Delete")
    shows(browser, "Access", within="h1")
    assert "app" not in names(acls.get("policies"))


def roles_and_tokens(browser, address):
    acls = Acls(address)
    for number in range(6):
        acls.put("policy", Name=f"reader-{number}", Rules='acl = "read"')
    visit(browser, address, "access")
    log_in(browser, acls.root)
    press(browser, "New role")
    fill(browser, "dialog [name=Name]", "auditor")
    tick(browser, "reader-0")
    fill(browser, "dialog [type=search]", "-1")
    lacks(browser, "reader-0", ".choices")
    tick(browser, "reader-1")
    confirm(browser, "Create")
    path = f"role/{acls.get('role/name/auditor')['ID']}"
    role = acls.update(path, **IDENTITIES)
    assert names(role["Policies"]) == ["reader-0", "reader-1"]
    press(browser, "Edit", row="auditor")
    tick(browser, "reader-0")
    confirm(browser, "Save")
    assert changed_fields(role, acls.get(path)) == {"Policies"}
    assert names(acls.get(path)["Policies"]) == ["reader-1"]

    token = acls.put("token", Description=HOSTILE, Local=True, ExpirationTTL="1h", **IDENTITIES)
    path = f"token/{token['AccessorID']}"
    press(browser, "Edit", row=HOSTILE)
    tick(browser, "auditor")
    assert not browser.run(f"document.body.innerHTML.includes({js(token['SecretID'])})")
    assert not (found := accessibility_violations(browser)), found
    confirm(browser, "Save")
    assert changed_fields(token, acls.get(path)) == {"Roles"}

    use_token(browser, token["SecretID"])
    shows(browser, "lacks acl:write", HOSTILE, "reader-5", "1 role")
    for label in ["New token", "New policy", "New role", "Edit", "Delete", "Revoke"]:
        assert browser.run(f"!{control(label)}"), label

    use_token(browser, acls.root)
    press(browser, "Edit", row=HOSTILE)
    fill(browser, "dialog [name=Description]", "too late")
    acls.delete(path)
    press(browser, "Save", "dialog")
    shows(browser, "This token was deleted", within="dialog")
    confirm(browser, "Cancel")
    press(browser, "Delete", row="auditor")
    confirm(browser, "Delete")
    assert acls.get("roles") == []


main(globals())
