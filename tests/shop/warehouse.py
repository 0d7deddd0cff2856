"""The shop's second service, which knows what is in stock and nothing about flags."""

import os

from flask import Flask, abort

app = Flask(__name__)
STOCK = {"coffee": 120, "grinder": 8, "tea": 40, "tea-sample": 300}


@app.get("/")
def health() -> str:
    return "ok"


@app.get("/stock/<item>")
def stock(item: str) -> dict[str, int]:
    if os.environ.get("WAREHOUSE_IS_DOWN"):
        abort(503)
    return {"count": STOCK[item]}


@app.get("/delivery/<item>")
def delivery(item: str) -> dict[str, int]:
    return {"days": STOCK[item.upper()]}  # A deliberate bug, which the shop hides from its visitors.
