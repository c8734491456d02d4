"""The agent under test, driven through its config file and its HTTP API."""

import asyncio
import contextlib
import json
import re
import signal
import tempfile
import time
from pathlib import Path

from harness.server import DNS_PORT, HTTP_PORT, PEER_PORT, Server
from harness.wait import Failure

# The `drain` of every upstream, in seconds.
DRAIN = 1
# Below the range from which the kernel picks the ports of instances and clients.
WILDCARD_PORT = 9000
FIRST_UPSTREAM_PORT = 10000

START_DEADLINE = 120
POLL_INTERVAL = 0.5
SAMPLE = re.compile(r'^remora_proxy_(\w+)\{service="([^"]*)"[^}]*\} (\S+)$', re.MULTILINE)


@contextlib.asynccontextmanager
async def start_agent(program, ip):
    with tempfile.TemporaryDirectory(prefix="remora-transparency-") as directory:
        agent = Agent(program, ip, Path(directory))
        try:
            agent.start().wait_ready(START_DEADLINE)
            yield agent
        except (Failure, OSError) as error:
            log = agent.log()[-4000:]
            raise Failure(f"{error!r}\nThe end of the agent's log:\n{log}") from error
        finally:
            agent.end(signal.SIGKILL)


class Agent(Server):
    def __init__(self, program, ip, directory):
        self.directory = directory
        self.config = directory / "remora.json"
        super().__init__([program, "agent", "-c", self.config], ip, directory / "agent.log")
        self.wildcard = (ip, WILDCARD_PORT)
        self.next_port = FIRST_UPSTREAM_PORT
        self.next_scrape = None
        self.write_config([], [])

    def allocate_address(self):
        self.next_port += 1
        return self.ip, self.next_port

    def write_config(self, services, upstreams):
        wildcard = {"service": "*", "listen": f"{self.ip}:{WILDCARD_PORT}", "protocol": "http"}
        config = {
            "node": "transparency",
            "data_dir": str(self.directory / "data"),
            "cluster": {"bind": f"{self.ip}:{PEER_PORT}"},
            "http": {"listen": [f"{self.ip}:{HTTP_PORT}"]},
            "dns": {"listen": [f"{self.ip}:{DNS_PORT}"], "forward": "off"},
            "services": services,
            "upstreams": [{**one, "drain": f"{DRAIN}s"} for one in [wildcard, *upstreams]],
        }
        self.config.write_text(json.dumps(config))

    async def serve(self, services, upstreams):
        """Replaces all services and upstreams. Returns when every instance can get traffic."""
        check = {"ttl": "1h", "initial": "passing"}
        instances = [
            {"name": service.name, "id": one.id, "address": self.ip, "port": one.address[1]}
            for service in services
            for one in service.instances
        ]
        self.write_config([{**one, "check": check} for one in instances], upstreams)
        await self.request("PUT", "/v1/agent/reload")
        checks = {f"service:{one['id']}" for one in instances}
        counts = {service.name: len(service.instances) for service in services}
        names = [upstream["service"] for upstream in upstreams]
        deadline = time.monotonic() + START_DEADLINE
        while time.monotonic() < deadline:
            metrics = await self.scrape()
            passing = json.loads(await self.request("GET", "/v1/health/state/passing"))
            is_in_catalog = checks <= {one["CheckID"] for one in passing}
            if is_in_catalog and all(metrics.get(("endpoints", n)) == counts[n] for n in names):
                return
        raise Failure("the upstreams did not get their instances")

    async def fail_check(self, instance):
        await self.request("PUT", f"/v1/agent/check/fail/service:{instance.id}")

    async def deregister(self, instance):
        await self.request("PUT", f"/v1/agent/service/deregister/{instance.id}")

    async def poll_metrics(self, predicate, seconds):
        """Returns the first metrics for which the predicate holds, or the last ones in time."""
        deadline = time.monotonic() + seconds
        while True:
            metrics = await self.scrape()
            if predicate(metrics) or time.monotonic() > deadline:
                return metrics

    async def scrape(self):
        """Returns the sums of the proxy's metrics by name and service, read after this call."""
        if self.next_scrape is None:
            self.next_scrape = asyncio.create_task(self.scrape_for_all_callers())
        return await self.next_scrape

    async def scrape_for_all_callers(self):
        await asyncio.sleep(POLL_INTERVAL)
        self.next_scrape = None
        metrics = {}
        for name, service, value in SAMPLE.findall(await self.request("GET", "/metrics")):
            metrics[name, service] = metrics.get((name, service), 0) + float(value)
        return metrics

    async def request(self, method, path):
        async with asyncio.timeout(START_DEADLINE):
            reader, writer = await asyncio.open_connection(self.ip, HTTP_PORT)
            with contextlib.closing(writer):
                head = f"{method} {path} HTTP/1.0\r\nHost: {self.ip}\r\nContent-Length: 0\r\n\r\n"
                writer.write(head.encode())
                response = (await reader.read()).decode()
        if not re.match(r"HTTP/1\.\d 200 ", response):
            raise Failure(f"{method} {path}: {response}")
        return response.partition("\r\n\r\n")[2]
