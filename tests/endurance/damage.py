"""What can happen to a file or a directory."""

import os
import shutil

from .cluster import run
from .specimen import MARKER


def find_used_byte(content):
    """Segments are preallocated and recycled, so the middle of a file may be unused."""
    marker = content.rfind(MARKER.encode())
    return marker if marker >= 0 else len(content.rstrip(b"\0") or content) // 2


def remove(path):
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def empty(path):
    if path.is_dir():
        for child in path.iterdir():
            remove(child)
    else:
        os.truncate(path, 0)


def cut_short(path):
    os.truncate(path, find_used_byte(path.read_bytes()))


def flip_bit(path):
    content = path.read_bytes()
    offset = find_used_byte(content)
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(bytes([content[offset] ^ 1]))


def make_read_only(path):
    """Uses a mount, because root ignores permissions."""
    run("mount", "--bind", "-o", "ro", path, path)


def fill_disk(path):
    run("mount", "-o", f"remount,size={shutil.disk_usage(path).used}", path)


OF_CONTENT = {"missing": remove, "empty": empty, "cut": cut_short, "flipped": flip_bit}
# "intact" is the control: if it fails, the other cells say nothing about damage.
OF_DISK = {"read-only": make_read_only, "full": fill_disk, "intact": lambda _: None}


def list_kinds(path, data_dir):
    # Without its whole directory, an agent is a new one. A disk is full for all files at once.
    if path == data_dir:
        return list(OF_DISK)
    if path.is_dir():
        return ["missing", "empty", "read-only"]
    return [*(OF_CONTENT if path.stat().st_size else ["missing"]), "read-only"]


def inflict(kind, path):
    (OF_CONTENT | OF_DISK)[kind](path)


def repair_disk(kind, path):
    if kind == "full":
        run("mount", "-o", "remount,size=50%", path)
    elif kind == "read-only":
        run("umount", path)


def put_back(original, path):
    remove(path)
    path.parent.mkdir(0o700, exist_ok=True)
    run("cp", "--archive", original, path)
