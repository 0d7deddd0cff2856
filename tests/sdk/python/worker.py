"""An application's process with an in-process, a remote and a file provider. `typescript/worker.ts` is its twin.

Usage: worker.py URL TOKEN FILE. It answers each line of JSON on its input with one line:

    {"read": [[flag, context], ...], "with": [provider, ...]}    by provider: the variant and the reason of each read
    {"time": [[flag, context], ...]}                             the processor seconds that these reads take in process
    {"status": true}                                             whether both providers with a server are ready
    {"changed": flag}                                            whether both have announced a change of this flag
    {"changes": true}                                            by provider: the flags announced since the last time
    {"all": context, "with": [provider, ...]}                    by provider and flag: the variant and the value
    {"track": [[event, context], ...], "with": [provider, ...]}  true
    {"warnings": true}                                           what the providers have logged since the last time
    {"dropped": true}                                            how many events they have dropped
    {"flush": true}                                              whether their events have arrived
"""

import json
import logging
import sys
import time
from functools import partial
from itertools import product
from typing import Any

from featureops import FeatureOpsFileProvider, FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import EventDetails, ProviderEvent


class Warnings(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.messages: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.messages.append(record.getMessage())


def context_of(fields: dict[str, Any]) -> EvaluationContext:
    attributes = {name: value for name, value in fields.items() if name != "targetingKey"}
    return EvaluationContext(fields.get("targetingKey"), attributes)


def read(domain: str, flag: str, fields: dict[str, Any]) -> list[str | None]:
    details = api.get_client(domain).get_string_details(flag, "", context_of(fields))
    return [details.variant, details.reason]


def all_flags(provider: FeatureOpsProvider | FeatureOpsFileProvider, fields: dict[str, Any]) -> dict[str, list[Any]]:
    return {flag: [details.variant, details.value] for flag, details in provider.all_flags(context_of(fields)).items()}


def take(items: list[str]) -> list[str]:
    """Empties a list to which another thread may be adding."""
    return [items.pop(0) for _ in range(len(items))]


def note(changed: list[str], details: EventDetails) -> None:
    changed += details.flags_changed or []


def main(url: str, token: str, file: str) -> None:
    warnings = Warnings()
    logging.getLogger().addHandler(logging.NullHandler())
    logging.getLogger("featureops").addHandler(warnings)
    providers = {
        "in process": FeatureOpsProvider(url, token=token, in_process=True, timeout=30, app_name="worker"),
        "remote": FeatureOpsProvider(url, token=token, timeout=30, app_name="worker"),
    }
    changed: dict[str, list[str]] = {domain: [] for domain in providers}
    for domain, provider in providers.items():
        api.set_provider_and_wait(provider, domain)
        api.get_client(domain).add_handler(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, partial(note, changed[domain]))
    file_provider = FeatureOpsFileProvider(file)
    api.set_provider_and_wait(file_provider, "file")

    for line in sys.stdin:
        request = json.loads(line)
        answer: object
        if "read" in request:
            answer = {domain: [read(domain, *case) for case in request["read"]] for domain in request["with"]}
        elif "time" in request:
            start = time.thread_time()
            for case in request["time"]:
                read("in process", *case)
            answer = time.thread_time() - start
        elif "changed" in request:
            answer = all(request["changed"] in flags for flags in changed.values())
        elif "changes" in request:
            answer = {domain: sorted(set(take(flags))) for domain, flags in changed.items()}
        elif "all" in request:
            chosen = {domain: providers.get(domain) or file_provider for domain in request["with"]}
            answer = {domain: all_flags(provider, request["all"]) for domain, provider in chosen.items()}
        elif "track" in request:
            for domain, (event, fields) in product(request["with"], request["track"]):
                api.get_client(domain).track(event, context_of(fields))
            answer = True
        elif "warnings" in request:
            answer = take(warnings.messages)
        elif "dropped" in request:
            answer = sum(provider.dropped for provider in providers.values())
        elif "flush" in request:
            answer = all(provider.flush(60) for provider in providers.values())
        else:
            answer = all(api.get_client(domain).get_provider_status().value == "READY" for domain in providers)
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
