"""Usage: shop.py URL TOKEN FLAG. Serves 100 users, waits for a line, tracks, and exits without a flush."""

import json
import sys
from datetime import UTC, datetime
from decimal import Decimal

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.track import TrackingEventDetails

url, token, flag = sys.argv[1:]
provider = FeatureOpsProvider(url, token=token, in_process=flag.endswith("in-process"), timeout=60)
api.set_provider_and_wait(provider)
client = api.get_client()
users = [EvaluationContext(f"{flag}-{n}", {"plan": "staff" if n < 10 else "free"}) for n in range(100)]
served = [client.get_string_value(flag, "none", user) for user in users + users]
assert client.get_float_value("price", 0.5, EvaluationContext("ada", {"joined": datetime.now(UTC)})) == 2
assert provider.flush(60)

unreachable = FeatureOpsProvider(f"{url}/down", max_queue=5, timeout=0)
for user in users:
    unreachable.track("revenue", user)
assert unreachable.dropped >= 90 and not unreachable.flush(0.1)
client.track("revenue")
client.track("revenue", users[20], TrackingEventDetails("12 EUR"))
assert provider.dropped == 2

print(json.dumps(served[10:100]), flush=True)
input()
awkward = {"at": datetime.now(UTC), "huge": "x" * 9_000, "nan": float("nan"), "cut": "\ud83d"}
for user in users:
    client.track("revenue", user, TrackingEventDetails(Decimal("2.5"), awkward))
