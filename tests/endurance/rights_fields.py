"""What each field of a registration or a check can make an agent do."""

import re
from pathlib import Path

from harness.wait import require

SOURCES = Path(__file__).parents[2] / "crates/consul/src"
DECODERS = ("agent/definition.rs", "check_target.rs", "attributes.rs", "catalog/register.rs")

# Each class but the last ones has a table of cases in `rights_lending`, with these keys.
DIALED_BY_UPSTREAMS = {"Address", "Port", "Ports", "SocketPath", "Meta"}
SENT_BY_CHECKS = {"HTTP", "GRPC", "H2PING"}
CREDENTIALS = {"HTTP", "Header", "Body", "Args", "ScriptArgs"}
READ_BY_ALIASES = {"AliasNode", "AliasService"}
READ_FROM_SESSIONS = {"SessionName"}
HARMLESS = {
    "only shows whether a port is open": "TCP UDP",
    "shapes a request whose target is classified": """
        Method DisableRedirects TLSServerName TLSSkipVerify TCPUseTLS GRPCUseTLS H2PingUseTLS""",
    "names the row, which needs write access": """
        ID Name Service ServiceID CheckID Node Datacenter SkipNodeUpdate""",
    "is only shown to readers of the row": """
        Tags TaggedAddresses NodeMeta Notes Output Status Type Kind""",
    "affects only its own row": """
        Default DeregisterCriticalServiceAfter DeregisterCriticalServiceAfterDuration
        EnableTagOverride FailuresBeforeCritical FailuresBeforeWarning SuccessBeforePassing Interval
        IntervalDuration Timeout TimeoutDuration TTL OutputMaxSize Passing Warning Region Zone""",
    "contains other fields": "Check Checks Definition Locality Weights",
    "is refused": "Docker DockerContainerID Namespace OSService",
}


def read_fields():
    """Returns the capitalized strings of the decoders, except for the fields that they skip."""
    fields = set()
    for name in DECODERS:
        code = (SOURCES / name).read_text().split("#[cfg(test)]")[0]
        fields |= set(re.findall(r'"([A-Z]\w+)"', re.sub(r"(skip|serde)\([^)]*\)", "", code)))
    return fields


def check_classified():
    classified = DIALED_BY_UPSTREAMS | SENT_BY_CHECKS | CREDENTIALS | READ_BY_ALIASES
    classified |= READ_FROM_SESSIONS | set(" ".join(HARMLESS.values()).split())
    fields = read_fields()
    require(not fields - classified, f"classify these fields: {sorted(fields - classified)}")
    require(not classified - fields, f"no decoder reads: {sorted(classified - fields)}")
