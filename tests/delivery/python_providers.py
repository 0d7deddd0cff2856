"""An application with one provider of each Python kind. It takes a job per line, and prints a line per read."""

import itertools
import json
import logging
import os
import sys
import threading
import time
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.contrib.provider.flagd import FlagdProvider
from openfeature.contrib.provider.ofrep import OFREPProvider
from openfeature.evaluation_context import EvaluationContext
from openfeature.exception import ProviderNotReadyError
from openfeature.provider import FeatureProvider

Json = dict[str, Any]
printing = threading.Lock()
first_backoffs_ms = itertools.count(500)


def provider(kind: str, urls: list[str], token: str) -> FeatureProvider:
    if kind == "python-ofrep":
        return OFREPProvider(f"{urls[0]}/", headers_factory=lambda: {"authorization": f"Bearer {token}"})
    if kind == "python-flagd":
        # gRPC shares a connection among channels with equal settings, so each provider gets its own backoff.
        # Otherwise it inherits the last round's failure, and can report STALE after its only READY event.
        port, backoff = urlsplit(urls[0]).port, next(first_backoffs_ms)
        flagd: Any = FlagdProvider(
            "127.0.0.1", port, deadline_ms=5_000, retry_backoff_ms=backoff, retry_backoff_max_ms=1_000
        )
        # It has no option for a token without TLS, but sends these headers with each call.
        flagd.resolver.selector_metadata = (("authorization", f"Bearer {token}"),)
        stock: FeatureProvider = flagd
        return stock
    return FeatureOpsProvider(urls, token=token, in_process=kind == "python-in-process")


def keep_reading(job: Json, own: Json, is_over: threading.Event) -> None:
    if not own["isKept"]:
        # A start that times out on a loaded machine goes on in the background.
        with suppress(ProviderNotReadyError):
            api.set_provider_and_wait(provider(own["kind"], own["urls"], own["token"]), own["name"])
    client = api.get_client(own["name"])
    for index, (flag, user) in itertools.cycle(enumerate(job["reads"])):
        attributes = {name: value.replace("*", own["name"]) for name, value in user.items()}
        context = EvaluationContext(attributes.pop("targetingKey"), attributes)
        details = client.get_string_details(flag, job["fallback"], context)
        is_stale = (
            client.get_provider_status().value in ("STALE", "ERROR")
            or details.reason == "STALE"
            or details.flag_metadata.get("featureopsStale") is True
        )
        error = details.error_code and f"{details.error_code.value}: {details.error_message}"
        line = json.dumps([job["round"], own["name"], index, time.time(), details.value, is_stale, error])
        with printing:
            print(line, flush=True)
        if is_over.wait(job["pause"]):
            return


def main() -> None:
    logging.disable()
    is_over = threading.Event()
    for job in map(json.loads, sys.stdin):
        is_over.set()
        is_over = threading.Event()
        for own in job["clients"]:
            if own["kind"].startswith("python"):
                threading.Thread(target=keep_reading, args=[job, own, is_over], daemon=True).start()
    # A normal exit would wait for each provider to send its counts.
    with printing:
        os._exit(0)


if __name__ == "__main__":
    main()
