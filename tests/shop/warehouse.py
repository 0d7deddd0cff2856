"""The shop's second service, which knows what is in stock and nothing about flags."""

import os
import random
from collections import deque

from flask import Flask, abort

app = Flask(__name__)
STOCK = {"coffee": 120, "grinder": 8, "tea": 40, "tea-sample": 300}
# Whether each of the last calls was a reservation.
RECENT: deque[bool] = deque(maxlen=50)


@app.get("/")
def health() -> str:
    return "ok"


@app.get("/stock/<item>")
def stock(item: str) -> dict[str, int]:
    RECENT.append(False)
    # Reservations hold locks. Once they are frequent, everybody's lookups time out.
    if os.environ.get("WAREHOUSE_IS_DOWN") or random.random() < sum(RECENT) / len(RECENT) - 0.25:
        abort(503)
    return {"count": STOCK[item]}


@app.get("/reserve/<item>")
def reserve(item: str) -> dict[str, int]:
    RECENT.append(True)
    return {"count": 1}


@app.get("/delivery/<item>")
def delivery(item: str) -> dict[str, int]:
    return {"days": STOCK[item.upper()]}  # A deliberate bug, which the shop hides from its visitors.
