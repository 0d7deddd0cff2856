"""Reports the reads that no node saw: with their context if an experiment may have chosen them, else as counts."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from openfeature.exception import ErrorCode, OpenFeatureError
from openfeature.flag_evaluation import FlagResolutionDetails

from .answers import Read, is_unchecked
from .context import RECEIPT
from .reporter import Reporter

if TYPE_CHECKING:
    from .rules import Rules

Details = FlagResolutionDetails[Any]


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

    def _details(self, read: Read, answer: Mapping[str, Any]) -> Details:
        try:
            return read.details(answer)
        except Exception as error:
            wrong_type = isinstance(error, OpenFeatureError) and error.error_code == ErrorCode.TYPE_MISMATCH
            self._reporter.counted(read.flag, None, read.fields, wrong_type=wrong_type)
            raise
