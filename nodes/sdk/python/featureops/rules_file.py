"""Keeps the latest rules on disk, for a start during an outage, and reads the files that `flag export` writes."""

import json
import os
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from .freshness import Stamp
from .log import logger, warn
from .nodes import FAILURES
from .rules import Rules
from .snapshot import Snapshot
from .user_sets import UserSets

FORMAT = "featureops-rules-1"
TEST_FORMAT = "featureops-test-rules-1"
# Unchanged rules are saved again this often if users have signed in, or if a flag has `--stale-after`, which counts
# from the saved time.
REFRESH_SECONDS = 30


def _inline(logic: Any, shared: dict[str, Any]) -> Any:
    if isinstance(logic, list):
        return [_inline(item, shared) for item in logic]
    if not isinstance(logic, dict):
        return logic
    if list(logic) == ["$ref"] and logic["$ref"] in shared:
        return _inline(shared[logic["$ref"]], shared)
    return {name: _inline(operand, shared) for name, operand in logic.items()}


def _from_export(document: dict[str, Any]) -> Snapshot:
    """A flagd document does not name its hash version, so its splits and experiments take a node."""
    if '"fractional"' in json.dumps(document):
        warn("this export's percentages need a node; for tests, write the file with `flag export --for-tests`")
    for flag in document["flags"].values():
        flag["targeting"] = _inline(flag.get("targeting"), document.get("$evaluators", {}))
        flag["metadata"] = document.get("metadata", {}) | flag.get("metadata", {})
    limits = {key: {"fractional": 0, "native": False} for key in document["flags"]}
    rules = Rules(json.dumps({"featureops": {"limits": limits}} | document))
    return Snapshot(rules, {}, "", -1, Stamp("", -1, False, 0), -float("inf"), UserSets(), "")


def from_test_file(saved: dict[str, Any]) -> Snapshot:
    """The rules of `flag export --for-tests`. They never grow old."""
    rules, sets = Rules(json.dumps(saved["rules"])), UserSets().updated(saved["sets"])
    return Snapshot(rules, dict(saved["syncContext"]), "", -1, Stamp("", -1, False, 0), float("inf"), sets, "")


class RulesFile:
    def __init__(self, path: "str | os.PathLike[str]", environment: str) -> None:
        # A daemon may change its directory later.
        self._path, self._environment = Path(path).absolute(), environment
        self._is_export = False
        self._saved: Snapshot | None = None

    def load(self) -> Snapshot | None:
        try:
            saved = json.loads(self._path.read_bytes())
            if saved.get("format") == TEST_FORMAT:
                self._is_export = True
                return from_test_file(saved)._replace(as_of=-float("inf"))
            self._is_export = "flags" in saved
            return _from_export(saved) if self._is_export else self._from_saved(saved)
        except FileNotFoundError:
            logger.warning("featureops: %s has no saved rules yet", self._path)
        except FAILURES as error:
            logger.warning("featureops: ignoring the rules in %s (%r)", self._path, error)
        return None

    def save(self, snapshot: Snapshot) -> None:
        """Never replaces an export."""
        last = self._saved
        is_saved = last and last.version == snapshot.version
        is_outdated = last and (snapshot.rules.can_expire or snapshot.sets.digest != last.sets.digest)
        is_due = last and is_outdated and snapshot.as_of - last.as_of >= REFRESH_SECONDS
        if self._is_export or (is_saved and not is_due):
            return
        saved = {
            "format": FORMAT,
            "environment": self._environment,
            "digest": snapshot.digest,
            "position": snapshot.stamp.position,
            "time": time.time() - snapshot.age,
            "syncContext": snapshot.context,
            "rules": snapshot.rules.text,
            "sets": snapshot.sets.as_update(),
        }
        try:
            self._write(json.dumps(saved).encode())
            self._saved = snapshot
        except OSError as error:
            warn(f"cannot save the rules to {self._path} ({error.strerror})")

    def _from_saved(self, saved: dict[str, Any]) -> Snapshot:
        if saved["format"] != FORMAT:
            raise ValueError(f"unknown format {saved['format']}")
        if saved["environment"] != self._environment:
            raise ValueError("saved for another environment")
        position, as_of = int(saved["position"]), time.monotonic() - max(time.time() - saved["time"], 0)
        stamp = Stamp("", position, False, as_of)
        sets = UserSets().updated(saved["sets"]) if "sets" in saved else UserSets()
        rules, context = Rules(saved["rules"]), dict(saved["syncContext"])
        return Snapshot(rules, context, str(saved["digest"]), position, stamp, as_of, sets, "")

    def _write(self, content: bytes) -> None:
        """Workers may share the path, so each writes a file of its own. `mkstemp` gives it mode 0600."""
        descriptor, temporary = tempfile.mkstemp(prefix=f".{self._path.name}.", dir=self._path.parent)
        try:
            with open(descriptor, "wb") as file:
                file.write(content)
                file.flush()
                os.fsync(descriptor)
            os.replace(temporary, self._path)
        except OSError:
            with suppress(OSError):
                os.unlink(temporary)
            raise
