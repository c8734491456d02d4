"""Executes the Kubernetes guides, or some of their sections, with the real helm and kubectl."""

import re
import runpy
import shutil
from collections.abc import Collection

from harness.wait import Failure, require

from k8s.cluster import LOCAL_IMAGE
from k8s.commands import ROOT, run
from k8s.namespace import Namespace

# Each continues the one before it, so they run as one page. Their headings are unique.
PAGES = [ROOT / f"docs/guides/{name}.md" for name in ("kubernetes", "kubernetes-apps", "kubernetes-operations")]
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
    require(not missing, f"the guides have no sections {missing}")
    kept = [part if title in headings else "\n" * part.count("\n") for title, part in zip(titles, sections)]
    return "".join([introduction, *kept])


def second_team(namespace: Namespace) -> str:
    return "team-b" if namespace.name == "default" else f"{namespace.name}-b"


def locate(line: int) -> str:
    """Returns the file and the line for a line of the joined pages."""
    for page in PAGES[:-1]:
        length = page.read_text().count("\n")
        if line <= length:
            return f"{page}:{line}"
        line -= length
    return f"{PAGES[-1]}:{line}"


def adapt(text: str, namespace: Namespace) -> str:
    """Replaces the image and the namespace. The cluster has one image, which also stands in for the previous release."""
    text = re.sub(r"^old=\S+", f"old={LOCAL_IMAGE.rpartition(':')[2]}", text, flags=re.MULTILINE)
    for printed, actual in zip(LOCAL_IMAGE.split(":"), namespace.cluster.image.rsplit(":", 1)):
        text = text.replace(printed, actual)
    text = text.replace("team-a", namespace.apps_name()).replace("team-b", second_team(namespace))
    return re.sub(r"default(?=\.svc\.cluster)|(?<=namespace == ..)default", namespace.name, text)


def run_page(namespace: Namespace, *headings: str) -> None:
    """Runs the sections with these headings, or all pages, in the namespace's directory."""
    text = "".join(page.read_text() for page in PAGES)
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
    if namespace.cluster.binary:
        (directory / "bin").mkdir()
        (directory / "bin/remora").symlink_to(namespace.cluster.binary)
        environment["PATH"] = f"{directory / 'bin'}:{environment['PATH']}"
    try:
        run(namespace.cluster.command("bash", script), env=environment, timeout=1800)
    except Failure as error:
        line = (directory / "line").read_text().split()[-1]
        output = "\n".join(str(error).splitlines()[-30:])
        raise Failure(f"the block at {locate(int(line))} fails:\n{output}") from error
    finally:
        namespace.kubectl("delete", "namespace", second_team(namespace), "--ignore-not-found", "--wait=false")


def docs(namespace: Namespace) -> None:
    """All of the Kubernetes guides work as printed."""
    run_page(namespace)


def first_sections(namespace: Namespace) -> None:
    """The page works as printed, up to the operations that replace servers and take minutes."""
    injected = ("Install", "Inject the sidecar", "Call a service", "Resolve the names in pods")
    by_hand = ("Add the sidecar to an app", "Add the sidecar in your own chart", "Resolve the names through the sidecar")
    run_page(namespace, *injected, *by_hand)
