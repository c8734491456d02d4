"""Executes docs/guides/kubernetes.md, or some of its sections, with the real helm and kubectl."""

import re
import runpy
import shutil
from collections.abc import Collection

from harness.wait import Failure, require

from k8s.cluster import LOCAL_IMAGE
from k8s.commands import ROOT, run
from k8s.namespace import Namespace

PAGE = ROOT / "docs/guides/kubernetes.md"
# The image is in the cluster already. Background jobs, such as port-forward, end with the page.
PREAMBLE = """
exec 3> line 2>&1
docker () { :; }
trap 'kill $(jobs -p) 2> /dev/null || true' EXIT
"""


def select_sections(text: str, headings: Collection[str]) -> str:
    """Replaces all other sections by empty lines, so that the line numbers stay."""
    introduction, *sections = re.split(r"^(?=## )", text, flags=re.MULTILINE)
    titles = [section.partition("\n")[0].removeprefix("## ") for section in sections]
    missing = set(headings) - set(titles)
    require(not missing, f"{PAGE} has no sections {missing}")
    kept = [part if title in headings else "\n" * part.count("\n") for title, part in zip(titles, sections)]
    return "".join([introduction, *kept])


def adapt(text: str, namespace: Namespace) -> str:
    """Replaces the image and the namespace. In the local cluster's `default` namespace, nothing changes."""
    for printed, actual in zip(LOCAL_IMAGE.split(":"), namespace.cluster.image.rsplit(":", 1)):
        text = text.replace(printed, actual)
    text = text.replace("team-a", namespace.apps_name())
    return re.sub(r"default(?=\.svc\.cluster)|(?<=namespace == ..)default", namespace.name, text)


def run_page(namespace: Namespace, *headings: str) -> None:
    """Runs the sections with these headings, or the whole page, in the namespace's directory."""
    text = PAGE.read_text()
    if headings:
        text = select_sections(text, headings)
    directory = namespace.directory
    page = directory / "page.md"
    page.write_text(adapt(text, namespace))
    script = directory / "page.sh"
    script.write_text(f'cd "$WORK"{PREAMBLE}' + runpy.run_path(str(ROOT / "tests/docs/run"))["script"](page))
    shutil.copytree(ROOT / "charts", directory / "charts")

    environment = namespace.environment() | {"WORK": str(directory), "SCENARIO_NAMESPACE": namespace.name}
    if namespace.cluster.directory:
        environment["COREFILE"] = str(namespace.cluster.directory / "Corefile")
    try:
        run(namespace.cluster.command("bash", script), env=environment, timeout=1800)
    except Failure as error:
        line = (directory / "line").read_text().split()[-1]
        output = "\n".join(str(error).splitlines()[-30:])
        raise Failure(f"{PAGE}: the block at line {line} fails:\n{output}") from error


def docs(namespace: Namespace) -> None:
    """All of docs/guides/kubernetes.md works as printed."""
    run_page(namespace)


def first_sections(namespace: Namespace) -> None:
    """The page works as printed, up to the operations that replace servers and take minutes."""
    sidecars = ("Add the sidecar to an app", "Add the sidecar in your own chart")
    run_page(namespace, "Install", "Credentials", *sidecars, "Resolve the names in pods")
