"""Reports the reads that no node saw: with their context if an experiment may have chosen them, else as counts."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from openfeature.exception import ErrorCode, OpenFeatureError
from openfeature.flag_evaluation import FlagResolutionDetails

from .answers import Read, is_unchecked
from .context import RECEIPT
from .reporter import Reporter

if TYPE_CHECKING:
    from .rules import Rules

Details = FlagResolutionDetails[Any]


def _code_of(error: Exception) -> ErrorCode:
    return error.error_code if isinstance(error, OpenFeatureError) else ErrorCode.GENERAL


class Usage:
    def __init__(self, reporter: Reporter) -> None:
        self._reporter = reporter

    def from_rules(self, read: Read, answer: Mapping[str, Any], rules: "Rules", version: str = "") -> Details:
        """`version` is that of the rules, if their answer is exact."""
        details = self._details(read, answer)
        if is_unchecked(answer):
            self._reporter.counted(read.flag, details.variant, read.fields)
        elif rules.may_expose(read.flag, answer["reason"]):
            self._reporter.exposed(read.flag, details.variant, read.fields, version)
        else:
            self._reporter.counted(read.flag, details.variant, read.fields, is_split=answer["reason"] == "SPLIT")
        return details

    def from_memory(self, read: Read, answer: Mapping[str, Any], rules: "Rules | None") -> Details:
        """An earlier answer of a node, which has a receipt if an experiment chose it."""
        details = self._details(read, answer)
        receipt = str(details.flag_metadata.get(RECEIPT, ""))
        if receipt or (rules and rules.needs_node(read.flag)):
            self._reporter.evaluated(read.flag, details.variant, read.fields, receipt=receipt)
        else:
            self._reporter.counted(read.flag, details.variant, read.fields)
        return details

    def from_provider(self, read: Read, resolve: Callable[[], Details]) -> Details:
        """Another provider does not say which flags have experiments, so only a node can tell."""
        try:
            details = resolve()
        except Exception as error:
            self._failed(read, _code_of(error))
            raise
        if details.error_code:
            self._failed(read, details.error_code)
        elif details.reason in ("STATIC", "DISABLED"):
            self._reporter.counted(read.flag, details.variant, read.fields)
        else:
            self._reporter.exposed(read.flag, details.variant, read.fields)
        return details

    def _details(self, read: Read, answer: Mapping[str, Any]) -> Details:
        try:
            return read.details(answer)
        except Exception as error:
            self._failed(read, _code_of(error))
            raise

    def _failed(self, read: Read, code: ErrorCode) -> None:
        self._reporter.counted(read.flag, None, read.fields, wrong_type=code == ErrorCode.TYPE_MISMATCH)
