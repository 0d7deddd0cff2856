"""Takes the same input as the programs in `examples`, with Python's stock OFREP provider and plain HTTP for events.

It keeps the outage test running where Go modules and Maven artifacts cannot be downloaded.
"""

import os
import sys
import time
import uuid
from datetime import UTC, datetime
from typing import Any

import requests
from openfeature import api
from openfeature.contrib.provider.ofrep import OFREPProvider
from openfeature.evaluation_context import EvaluationContext

URL = os.environ["FEATUREOPS_SERVER"]
HEADERS = {"authorization": f"Bearer {os.environ['FEATUREOPS_TOKEN']}"}


def track(event: str, user: str, value: str) -> None:
    outcome = {"metric": event, "unit": user, "value": float(value), "eventTime": datetime.now(UTC).isoformat()}
    body: dict[str, Any] = {"batchId": str(uuid.uuid4()), "outcomes": [outcome]}
    for _ in range(60):
        try:
            path = "/featureops.v1.TrackingService/ReportActivity"
            requests.post(URL + path, json=body, headers=HEADERS, timeout=5).raise_for_status()
            return
        except requests.RequestException:
            time.sleep(1)
    sys.exit("the server did not acknowledge an event")


api.set_provider_and_wait(OFREPProvider(URL, headers_factory=lambda: HEADERS))
for verb, name, user, *value in map(str.split, sys.stdin):
    if verb == "track":
        track(name, user, *value)
    else:
        details = api.get_client().get_boolean_details(name, False, EvaluationContext(user))
        stale = details.flag_metadata.get("featureopsStale", False)
        print(f"value={str(details.value).lower()} reason={details.reason} stale={str(stale).lower()}", flush=True)
