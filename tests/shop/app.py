"""A small coffee shop with feature flags."""

import hashlib
import os
import signal
import sys
import uuid
from dataclasses import dataclass

import requests
from featureops import FeatureOpsProvider
from flask import Flask, Response, abort, g, redirect, render_template, request, session
from flask.typing import ResponseReturnValue
from openfeature import api
from openfeature.contrib.hook.opentelemetry import TracingHook
from openfeature.evaluation_context import EvaluationContext
from openfeature.track import TrackingEventDetails
from prometheus_client import CONTENT_TYPE_LATEST, Counter, generate_latest


@dataclass(frozen=True)
class Product:
    name: str
    price: int


PRODUCTS = {
    "coffee": Product("House blend, 1 kg", 18),
    "grinder": Product("Burr grinder", 140),
    "tea": Product("Sencha, 500 g", 54),
    "tea-sample": Product("Sencha, 20 g", 4),
}
SHIPPING = 6
CHECKOUTS = Counter("shop_checkouts", "Checkouts by HTTP status", ["code", "feature_flag_address_check"])
WAREHOUSE_CALLS = Counter("shop_warehouse_calls", "Calls to the warehouse by HTTP status", ["code"])

app = Flask(__name__)
app.secret_key = os.environ["SHOP_SECRET_KEY"]

url, token = os.environ.get("SHOP_FLAGS_URL", "http://localhost:7400"), os.environ.get("FEATUREOPS_TOKEN")
api.set_provider_and_wait(FeatureOpsProvider(url, token=token, in_process="SHOP_IN_PROCESS" in os.environ))
api.add_hooks([TracingHook()])  # Adds each flag's variant to the request's span.
flags = api.get_client()
signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # A normal exit sends the queued events and spans.


def visitor() -> EvaluationContext:
    """The targeting key is the session cookie's id, and after sign-in the user's. `anonymousId` links the two."""
    session.permanent = True
    key = session.setdefault("visitor", uuid.uuid4().hex)
    country = request.headers.get("X-Country", "unknown")  # As a CDN would set it.
    if "email" not in session:
        return EvaluationContext(key, {"signedIn": False, "country": country})
    user = hashlib.sha256(session["email"].encode()).hexdigest()
    return EvaluationContext(user, {"signedIn": True, "country": country, "anonymousId": key})


def must_sign_in() -> bool:
    return "email" not in session and flags.get_boolean_value("sign-in-first", False, visitor())


def shipping(items: list[str], user: EvaluationContext) -> int:
    if "coffee" in items and flags.get_boolean_value("free-shipping", False, user):
        return 0
    return SHIPPING


def total(items: list[str]) -> int:
    return sum(PRODUCTS[item].price for item in items) + shipping(items, visitor())


def ask_warehouse(flag: str, path: str, field: str) -> int | None:
    """The page does without an answer, so only the warehouse's own spans show its failures."""
    warehouse = os.environ.get("SHOP_WAREHOUSE_URL")
    if not warehouse or not flags.get_boolean_value(flag, False, visitor()):
        return None
    response = requests.get(warehouse + path, timeout=5)
    WAREHOUSE_CALLS.labels(response.status_code).inc()
    return int(response.json()[field]) if response.ok else None


def check_postcode(postcode: str) -> None:
    details = flags.get_boolean_details("address-check", False, visitor())
    g.address_check = details.variant
    if details.value:
        int(postcode)  # A deliberate bug for a guardrail to find: many postcodes have letters.


@app.after_request
def count_checkout(response: Response) -> Response:
    if variant := g.get("address_check"):
        CHECKOUTS.labels(response.status_code, variant).inc()
    return response


@app.get("/metrics")
def metrics() -> Response:
    return Response(generate_latest(), content_type=CONTENT_TYPE_LATEST)


@app.get("/")
def home() -> str:
    return render_template("home.html", products=PRODUCTS)


@app.get("/products/<item>")
def product(item: str) -> str:
    if item not in PRODUCTS:
        abort(404)
    ask_warehouse("reserve-stock", f"/reserve/{item}", "count")
    countdown = item == "grinder" and flags.get_boolean_value("countdown", False, visitor())
    offer = flags.get_string_value("tea-offer", "plain", visitor()) if item == "tea" else "plain"
    if offer == "sample" or (item == "tea" and flags.get_boolean_value("tea-sample", False, visitor())):
        item = "tea-sample"
    return render_template(
        "product.html",
        item=item,
        product=PRODUCTS[item],
        shipping=shipping([item], visitor()),
        countdown=countdown,
        offer=offer,
        stock=ask_warehouse("show-stock", f"/stock/{item}", "count"),
        days=ask_warehouse("delivery-date", f"/delivery/{item}", "days"),
    )


@app.post("/cart")
def add_to_cart() -> ResponseReturnValue:
    if request.form["item"] not in PRODUCTS:
        abort(400)
    session["cart"] = [*session.get("cart", []), request.form["item"]]
    flags.track("add_to_cart", visitor())
    return redirect("/cart")


@app.get("/cart")
def cart() -> str:
    items = session.get("cart", [])
    products = [PRODUCTS[item] for item in items]
    return render_template("cart.html", products=products, total=total(items), must_sign_in=must_sign_in())


@app.post("/sign-in")
def sign_in() -> ResponseReturnValue:
    session["email"] = request.form["email"]
    return redirect("/cart")


@app.post("/checkout")
def checkout() -> ResponseReturnValue:
    if not session.get("cart") or must_sign_in():
        return redirect("/cart")
    try:
        check_postcode(request.form["postcode"])
    except ValueError:
        app.logger.error("checkout failed: the postcode is not a number")
        flags.track("checkout_error", visitor())
        return render_template("order.html", failed=True), 500
    amount = total(session.pop("cart"))
    flags.track("purchase", visitor(), TrackingEventDetails(amount))
    return render_template("order.html", total=amount)
