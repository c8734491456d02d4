"""Reads the commands and policies of the guide to Nomad and Vault, so that the tests run what it prints."""

import re
from pathlib import Path

from harness.tools import ROOT
from harness.wait import Failure

PAGE = Path(ROOT, "docs/guides/nomad-and-vault.md")


def block(heading: str, language: str = "sh") -> str:
    """Returns the only block in this language between a heading and the next one."""
    for section in re.split(r"^##+ ", PAGE.read_text(), flags=re.MULTILINE):
        blocks: list[str] = re.findall(rf"^```{language}\b[^\n]*\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
        if section.startswith(f"{heading}\n") and len(blocks) == 1:
            return blocks[0]
    raise Failure(f"{PAGE.name} needs exactly one {language} block under {heading!r}")
