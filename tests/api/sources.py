"""Reads the files of a commit or of the working tree, and finds the library crates among them."""

import io
import subprocess
import tarfile
import tomllib
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Returns a file's content, or None if there is no such file.
Reader = Callable[[str], bytes | None]


def working_tree(path: str) -> bytes | None:
    return (ROOT / path).read_bytes() if (ROOT / path).is_file() else None


def commit(name: str) -> Reader:
    archive = subprocess.check_output(["git", "archive", name, "--", "*.rs", "*Cargo.toml"], cwd=ROOT)
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {entry.name: file.read() for entry in tar if (file := tar.extractfile(entry))}.get


def libraries(read: Reader) -> dict[str, str]:
    """Maps the name of each library crate to its root file."""
    found = {}
    for folder in tomllib.loads((read("Cargo.toml") or b"").decode())["workspace"]["members"]:
        manifest = tomllib.loads((read(f"{folder}/Cargo.toml") or b"").decode())
        library = manifest.get("lib", {})
        root = f"{folder}/{library.get('path', 'src/lib.rs')}"
        if folder.split("/")[0] not in ("tests", "simulation") and read(root) is not None:
            found[library.get("name", manifest["package"]["name"].replace("-", "_"))] = root
    return found
