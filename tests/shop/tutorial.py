"""Runs the tutorial's `sh` blocks as written, in one shell, and compares their output with what the page shows.

Only the ports are replaced. Numbers and spacing may differ, and `...` stands for anything.
"""

import argparse
import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from harness import BINARY, ROOT, free_address
from shop.deployment import ENVIRONMENT

PAGE = ROOT / "docs/start/tutorial.md"
END = "-- end of step --"
TIMEOUT_SECONDS = 900


@dataclass
class Step:
    commands: str
    shown: str = ""


def steps(page: str) -> list[Step]:
    found: list[Step] = []
    for label, body in re.findall(r"^```(\w*)\n(.*?)^```", page, re.DOTALL | re.MULTILINE):
        if label == "sh":
            found.append(Step(body))
        elif label in ("text", "diff"):
            found[-1].shown += body
        else:
            raise ValueError(f"this block is neither run nor compared:\n{body}")
    return found


def shape(text: str) -> str:
    return " ".join(re.sub(r"[+-]?\d+([.,:e-]+\d+)*", "0", text).split())


def missing(shown: str, output: str) -> str | None:
    """The first line of `shown` that the output lacks, or has out of order."""
    rest = shape(output)
    for line in shown.splitlines():
        for part in filter(None, map(shape, line.split("..."))):
            _, found, rest = rest.partition(part)
            if not found:
                return line
    return None


def run(script: str, folder: Path) -> tuple[int, str]:
    node, shop = free_address(), free_address()
    script = re.sub(r"(?<=:|\s)5000\b", shop.split(":")[1], script).replace("127.0.0.1:7400", node)
    (folder / "featureops").symlink_to(BINARY)
    variables = {
        "PATH": f"{folder}:{os.environ['PATH']}",
        "TMPDIR": str(folder),
        "FEATUREOPS_LISTEN": node,
        "FEATUREOPS_SERVER": f"http://{node}",
    }
    with (folder / "output").open("w") as output:
        shell = subprocess.Popen(
            ["bash", "-eo", "pipefail", "-c", script],
            cwd=ROOT,
            env=ENVIRONMENT | variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        with suppress(subprocess.TimeoutExpired):
            try:
                shell.wait(TIMEOUT_SECONDS)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(shell.pid, signal.SIGKILL)
    return shell.wait(), (folder / "output").read_text()


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    page = steps(PAGE.read_text())
    script = "".join(f"{step.commands}echo '{END}'\n" for step in page)
    with TemporaryDirectory() as folder:
        status, output = run(script, Path(folder))
        print(output)
        if status:
            for log in Path(folder).glob("*/*.log"):
                print(f"-- {log.name}", *log.read_text().splitlines()[-20:], sep="\n")
            sys.exit(f"exit status {status} in:\n{page[output.count(END)].commands}")
    for step, printed in zip(page, output.split(END)[:-1], strict=True):
        if line := missing(step.shown, printed):
            sys.exit(f"the page shows\n{line}\nwhich these commands did not print:\n{step.commands}")
    print(f"{len(page)} steps ran as the tutorial shows")


if __name__ == "__main__":
    main()
