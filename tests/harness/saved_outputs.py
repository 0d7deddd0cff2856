"""Runs Rust tests, and checks the commands that featureops suggested in them.

Usage: python -m harness.saved_outputs COMMAND...

The Rust tests save each output that may hold a suggestion in the folder that SUGGESTIONS_FOLDER names.
`harness.suggestions` checks what this program has collected when it exits.
"""

import shutil
import subprocess
import sys

from harness import suggestions
from harness.variables import ROOT, RUN_VARIABLES

FOLDER = ROOT / "target/suggestions"


def main(command: list[str]) -> int:
    shutil.rmtree(FOLDER, ignore_errors=True)
    FOLDER.mkdir(parents=True)
    ended = subprocess.run(command, env={**RUN_VARIABLES, "SUGGESTIONS_FOLDER": str(FOLDER)}, check=False)

    for path in sorted(FOLDER.iterdir()):
        source, _, output = path.read_text(errors="replace").partition("\n")
        suggestions.collect(output, source)

    # A few selected tests may print no suggestion.
    if not suggestions.COLLECTED and "--filterset" not in command:
        print(f"the tests saved no suggested command in {FOLDER}, so none was checked", file=sys.stderr)
        return 1
    print(f"checking {len(suggestions.COLLECTED)} suggested commands")
    return ended.returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
