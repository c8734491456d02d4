"""Checks what Kubernetes needs of its store, through the API server."""

from concurrent.futures import ThreadPoolExecutor
from itertools import islice, takewhile

from harness.wait import require

from k8s.api import Api, names, version
from k8s.commands import expect_equal, wait_for

# ConfigMaps are read from the store, and Secrets from the API server's cache.
API_FLAGS = ("--event-ttl=30s", "--etcd-compaction-interval=20s", "--watch-cache-sizes=configmaps#0")


def check_all(api: Api, base: str) -> None:
    """`base` is the path of a namespace."""
    api.create(f"{base}/events", "short-lived", involvedObject={"namespace": base.rpartition("/")[2]})
    uncached, cached = f"{base}/configmaps", f"{base}/secrets"
    start = version(api.ok("GET", uncached))
    expiring = [page for path in (uncached, cached) for page in check_lists(api, path)]
    for path in (uncached, cached):
        check_updates(api, path)
    for n in range(20):
        written = version(api.create(uncached, f"progress-{n}"))
        require(version(api.ok("GET", cached)) >= written, "a consistent list from the cache is stale")
    marks = (event for event in api.watch(cached, "allowWatchBookmarks=true") if event["type"] == "BOOKMARK")
    require(any(version(mark["object"]) >= written for mark in marks), "the bookmarks of an idle resource stand still")
    large = {"value": "x" * 1_000_000}
    api.create(uncached, "large", data=large)
    require(api.ok("GET", f"{uncached}/large")["data"] == large, "a large object has changed")
    wait_for("the event's expiry", lambda: api.call("GET", f"{base}/events/short-lived")[0], 404)
    wait_for("compacted lists", lambda: {api.call("GET", page)[0] for page in expiring}, {410})
    expect_equal("a compacted watch", next(api.watch(uncached, f"resourceVersion={start}"))["object"].get("code"), 410)


def check_lists(api: Api, path: str) -> list[str]:
    """Returns requests that need the store's history."""
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda n: api.create(path, f"item-{n:03}"), range(200)))
    expected = names(api.ok("GET", path)["items"])
    query = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    initial = takewhile(lambda event: event["type"] == "ADDED", api.watch(path, query))
    expect_equal("a streaming list", sorted(names([event["object"] for event in initial])), expected)

    page = api.ok("GET", f"{path}?limit=50")
    items = page["items"]
    requests = [f"{path}?resourceVersion={version(page)}&resourceVersionMatch=Exact"]
    while token := page["metadata"].get("continue"):
        api.create(path, f"zz-{len(items)}")
        requests.append(f"{path}?limit=50&continue={token}")
        page = api.ok("GET", requests[-1])
        items += page["items"]
    expect_equal("pages during writes", names(items), expected)
    expect_equal("a list at an exact version", names(api.ok("GET", requests[0])["items"]), expected)
    return requests


def check_updates(api: Api, path: str) -> None:
    start = version(api.create(path, "counter"))

    def increment(_: int) -> int:
        while True:
            counter = api.ok("GET", f"{path}/counter")
            labels = counter["metadata"].setdefault("labels", {"n": "0"})
            labels["n"] = str(int(labels["n"]) + 1)
            status, result = api.call("PUT", f"{path}/counter", counter)
            if status != 409:
                expect_equal("an update", status, 200)
                return version(result)

    with ThreadPoolExecutor(3) as pool:
        acknowledged = sorted(pool.map(increment, range(90)))
    expect_equal("concurrent updates", api.ok("GET", f"{path}/counter")["metadata"]["labels"], {"n": "90"})
    events = islice(api.watch(path, f"resourceVersion={start}"), 90)
    expect_equal("the watched updates", [version(event["object"]) for event in events], acknowledged)
