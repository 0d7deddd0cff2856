"""An application's process with an in-process, a remote and a file provider. `typescript/worker.ts` is its twin.

Usage: worker.py URL TOKEN FILE. It answers each line of JSON on its input with one line:

    {"read": [[flag, context], ...], "with": [provider, ...]}    by provider: the variant and the reason of each read
    {"time": [[flag, context], ...]}                             the processor seconds that these reads take in process
    {"status": true}                                             whether both providers with a server are ready
    {"changed": flag}                                            whether both have announced a change of this flag
    {"flush": true}                                              whether their events have arrived
"""

import json
import logging
import sys
import time
from functools import partial
from typing import Any

from featureops import FeatureOpsFileProvider, FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import EventDetails, ProviderEvent


def read(domain: str, flag: str, fields: dict[str, Any]) -> list[str | None]:
    attributes = {name: value for name, value in fields.items() if name != "targetingKey"}
    context = EvaluationContext(fields.get("targetingKey"), attributes)
    details = api.get_client(domain).get_string_details(flag, "", context)
    return [details.variant, details.reason]


def note(changed: list[str], details: EventDetails) -> None:
    changed += details.flags_changed or []


def main(url: str, token: str, file: str) -> None:
    logging.disable()
    providers = {
        "in process": FeatureOpsProvider(url, token=token, in_process=True, timeout=30),
        "remote": FeatureOpsProvider(url, token=token, timeout=30),
    }
    changed: dict[str, list[str]] = {domain: [] for domain in providers}
    for domain, provider in providers.items():
        api.set_provider_and_wait(provider, domain)
        api.get_client(domain).add_handler(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, partial(note, changed[domain]))
    api.set_provider_and_wait(FeatureOpsFileProvider(file), "file")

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
        elif "flush" in request:
            answer = all(provider.flush(60) for provider in providers.values())
        else:
            answer = all(api.get_client(domain).get_provider_status().value == "READY" for domain in providers)
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
