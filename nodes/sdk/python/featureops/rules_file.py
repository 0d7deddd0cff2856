"""Keeps the latest rules on disk, for a start during an outage, and reads the files that `flag export` writes."""

import hashlib
import json
import os
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from .failures import FAILURES
from .freshness import Stamp
from .journal import Journal
from .log import logger, warn
from .rules import Difference, Rules
from .snapshot import Snapshot
from .user_sets import UserSets

FORMAT = "featureops-rules-1"
TEST_FORMAT = "featureops-test-rules-1"
# Unchanged rules are saved again this often if users have signed in, or if a flag has `--stale-after`, which counts
# from the saved time.
REFRESH_SECONDS = 30
# A smaller file is written whole after each change. The changes of a larger one go to its journal for so long.
MIN_JOURNAL_FILE_BYTES = 64_000
JOURNAL_SECONDS = 600
MAX_DIGEST_BYTES = 100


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
    rules = Rules.of({"featureops": {"limits": limits}} | document)
    return Snapshot(rules, {}, "", -1, Stamp("", -1, False, 0), -float("inf"), UserSets(), "")


def from_test_file(saved: dict[str, Any]) -> Snapshot:
    """The rules of `flag export --for-tests`. They never grow old."""
    rules, sets = Rules.of(saved["rules"]), UserSets().updated(saved["sets"])
    return Snapshot(rules, dict(saved["syncContext"]), "", -1, Stamp("", -1, False, 0), float("inf"), sets, "")


def _saved_snapshot(saved: dict[str, Any], rules: Rules, digest: str, sets: UserSets) -> Snapshot:
    """`saved` is the file's content, or an entry of its journal."""
    position, as_of = int(saved["position"]), time.monotonic() - max(time.time() - saved["time"], 0)
    stamp = Stamp("", position, False, as_of)
    return Snapshot(rules, dict(saved["syncContext"]), str(digest), position, stamp, as_of, sets, "")


def _state(snapshot: Snapshot) -> dict[str, Any]:
    return {"position": snapshot.stamp.position, "time": time.time() - snapshot.age, "syncContext": snapshot.context}


class RulesFile:
    def __init__(self, path: "str | os.PathLike[str]", environment: str, token: str) -> None:
        # A daemon may change its directory later.
        self._path = Path(path).absolute()
        self._journal = Journal(self._path.with_name(f"{self._path.name}.changes"))
        fingerprint = hashlib.sha256(token.encode(errors="replace")).hexdigest()[:16] if token else ""
        self._owner = {"format": FORMAT, "environment": environment, "token": fingerprint}
        self._is_export = False
        # What was last saved at all, and what was last saved whole.
        self._saved: Snapshot | None = None
        self._whole: Snapshot | None = None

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

    def save(self, snapshot: Snapshot, difference: Difference | None) -> None:
        """`difference` is the one that led to the snapshot, if any. It never replaces an export."""
        if self._is_export:
            return
        try:
            if self._is_whole_due(snapshot) or not self._save_change(snapshot, difference):
                rest = {"rules": json.dumps(snapshot.rules.document()), "sets": snapshot.sets.as_update()}
                self._write(json.dumps(self._owner | {"digest": snapshot.digest} | _state(snapshot) | rest).encode())
                self._journal.delete()
                self._whole = snapshot
            self._saved = snapshot
        except OSError as error:
            warn(f"cannot save the rules to {self._path} ({error.strerror})")

    def _is_whole_due(self, snapshot: Snapshot) -> bool:
        saved, whole = self._saved, self._whole
        if saved is None or whole is None or snapshot.sets.lists_changed_since(saved.sets):
            return True
        age = snapshot.as_of - whole.as_of
        if snapshot.rules.can_expire or snapshot.sets.digest != whole.sets.digest:
            return age >= REFRESH_SECONDS
        return snapshot.digest != whole.digest and age >= JOURNAL_SECONDS

    def _save_change(self, snapshot: Snapshot, difference: Difference | None) -> bool:
        """Returns whether the rules are saved without writing them whole."""
        if self._saved and self._saved.digest == snapshot.digest:
            return True
        digest = difference and self._digest_of_large_file()
        return bool(difference and digest and self._journal.add(digest, difference, _state(snapshot)))

    def _digest_of_large_file(self) -> str | None:
        """Reads only the file's start. Another worker may have replaced the file."""
        start = json.dumps(self._owner | {"digest": ""}).removesuffix('"}').encode()
        with suppress(FileNotFoundError), self._path.open("rb") as file:
            if os.fstat(file.fileno()).st_size >= MIN_JOURNAL_FILE_BYTES and file.read(len(start)) == start:
                return file.read(MAX_DIGEST_BYTES).partition(b'"')[0].decode(errors="replace")
        return None

    def _from_saved(self, saved: dict[str, Any]) -> Snapshot:
        if saved["format"] != FORMAT:
            raise ValueError(f"unknown format {saved['format']}")
        if saved["environment"] != self._owner["environment"]:
            raise ValueError("saved for another environment")
        # The token then decides the environment. Earlier versions did not save it.
        if not saved["environment"] and saved.get("token") not in (None, self._owner["token"]):
            raise ValueError("saved with another token; set `environment` to keep the rules when tokens change")
        sets = UserSets().updated(saved["sets"]) if "sets" in saved else UserSets()
        return self._with_journal(_saved_snapshot(saved, Rules.of(json.loads(saved["rules"])), saved["digest"], sets))

    def _with_journal(self, whole: Snapshot) -> Snapshot:
        """Workers that share the file may have added entries that build on the same rules."""
        latest, by_digest = whole, {whole.digest: whole}
        for entry in self._journal.entries(whole.digest):
            with suppress(*FAILURES):
                difference = entry["difference"]
                base = by_digest[difference["base"]]
                if entry["position"] >= base.stamp.position:
                    latest = _saved_snapshot(entry, base.rules.updated(difference), difference["digest"], whole.sets)
                    by_digest[latest.digest] = latest
        return latest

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
