"""Runs each scenario of evidence.py on a node of its own."""

import pytest

from guardrails import evidence


@pytest.mark.parametrize("name", evidence.SCENARIOS)
def test_scenario(name: str) -> None:
    evidence.main([name])
