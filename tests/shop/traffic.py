"""Visitors who use the shop over HTTP. They know nothing about flags, and react only to what a page says.

Coffee sells at once and repeatedly, and far better with free shipping. Most people buy a grinder after
thinking about it for days. A countdown makes them decide at once, and fewer of them buy.
Three times as many buy tea if they are offered a sample instead, which brings in a sixth of the money.
A tin sells more tea at the full price, and hardly anybody waits six weeks for it.
"""

import argparse
import random
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPConnection
from http.cookies import SimpleCookie
from urllib.parse import urlencode

PRODUCTS = ("coffee", "grinder")
# The share of visitors who buy, by product and by the offer on its page.
DEMAND = {
    ("coffee", "plain"): 0.2,
    ("coffee", "free shipping"): 0.8,
    ("grinder", "plain"): 0.85,
    ("grinder", "countdown"): 0.6,
    ("tea", "plain"): 0.25,
    ("tea", "sample"): 0.75,
    ("tea", "tin"): 0.4,
    ("tea", "preorder"): 0.02,
}
OFFERS = {
    "Free shipping": "free shipping",
    "Offer ends": "countdown",
    "Sencha, 20 g": "sample",
    "Comes in a tin": "tin",
    "Ships in six weeks": "preorder",
}
THINKING_DAYS = (5, 6)
RETURN_DAYS = (2, 3, 4, 5, 6)
RETURN_RATE = 0.25
SIGN_IN_RATE = 0.2
POSTCODES = ("10115", "94103", "EC1A 1BB", "K1A 0B1")
COUNTRIES = ("DE", "US", "GB")


@dataclass(frozen=True)
class Action:
    """Something that a visitor did: `cart`, or `order` with the amount on the confirmation page."""

    kind: str
    signed_in: bool
    amount: int = 0


@dataclass
class Visitor:
    product: str
    rng: random.Random
    reluctance: float
    country: str
    cookies: SimpleCookie = field(default_factory=SimpleCookie)
    offers: list[str] = field(default_factory=list)
    had_to_sign_in: bool = False
    signed_in: bool = False
    order_days: list[int] = field(default_factory=list)
    actions: list[Action] = field(default_factory=list)

    @property
    def first_offer(self) -> str:
        return self.offers[0] if self.offers else ""


class Traffic:
    def __init__(self, address: str, seed: int, concurrency: int = 8, seconds_in_cart: float = 0) -> None:
        self.address = address
        self.seed = seed
        self.concurrency = concurrency
        self.seconds_in_cart = seconds_in_cart
        self.visitors: list[Visitor] = []
        self.returning: defaultdict[int, list[Visitor]] = defaultdict(list)

    def run_day(self, day: int, arrivals: dict[str, int], midday: Callable[[], None] | None = None) -> Counter[str]:
        """Sends new and returning visitors, and counts what they did. `midday` runs while they are shopping."""
        rng = random.Random(f"{self.seed}/{day}")
        new = [
            Visitor(
                product, random.Random(rng.random()), reluctance=rng.random(), country=COUNTRIES[n % len(COUNTRIES)]
            )
            for product, count in arrivals.items()
            for n in range(count)
        ]
        self.visitors += new
        today = new + self.returning.pop(day, [])
        rng.shuffle(today)
        counts = Counter(new=len(new), returning=len(today) - len(new))
        with ThreadPoolExecutor(self.concurrency) as pool:
            for index, (result, days_away) in enumerate(pool.map(lambda one: self.visit(one, day), today)):
                counts[result] += 1
                if days_away:
                    self.returning[day + days_away].append(today[index])
                if midday and index == len(today) // 2:
                    midday()
        return counts

    def group(self, product: str, offer: str) -> list[Visitor]:
        """The visitors who saw this offer on their first visit."""
        return [one for one in self.visitors if (one.product, one.first_offer) == (product, offer)]

    def conversion(self, product: str, offer: str) -> float:
        group = self.group(product, offer)
        return sum(bool(one.order_days) for one in group) / max(len(group), 1)

    def look(self, visitor: Visitor, product: str) -> str:
        """The offer that a product's page makes to this visitor."""
        page = self.load(visitor, f"/products/{product}")
        return next((name for text, name in OFFERS.items() if text in page), "plain")

    def visit(self, visitor: Visitor, day: int) -> tuple[str, int]:
        """Returns what the visitor did, and in how many days they come back (0 for never)."""
        offer = self.look(visitor, visitor.product)
        is_new = not visitor.offers
        visitor.offers.append(offer)
        comes_back = visitor.product == "coffee" and visitor.rng.random() < RETURN_RATE
        days_away = visitor.rng.choice(RETURN_DAYS) if comes_back else 0
        if visitor.reluctance >= DEMAND[visitor.product, offer]:
            return "left", days_away
        if is_new and (visitor.product, offer) == ("grinder", "plain"):
            return "left", visitor.rng.choice(THINKING_DAYS)
        if self.buy(visitor):
            visitor.order_days.append(day)
            return "orders", days_away
        return "failed", 0

    def buy(self, visitor: Visitor) -> bool:
        cart = self.load(visitor, "/cart", item="tea-sample" if visitor.offers[-1] == "sample" else visitor.product)
        visitor.actions.append(Action("cart", visitor.signed_in))
        time.sleep(self.seconds_in_cart)
        visitor.had_to_sign_in |= "Please sign in" in cart
        if "Sign in" in cart and (visitor.rng.random() < SIGN_IN_RATE or "Please sign in" in cart):
            self.load(visitor, "/sign-in", email=f"{visitor.rng.getrandbits(32):x}@example.com")
            visitor.signed_in = True
        page = self.load(visitor, "/checkout", postcode=visitor.rng.choice(POSTCODES))
        if amount := re.search(r"Your order comes to \$(\d+)", page):
            visitor.actions.append(Action("order", visitor.signed_in, int(amount[1])))
        return amount is not None

    def load(self, visitor: Visitor, path: str, **form: str) -> str:
        """Gets a page, or posts a form, with the visitor's cookies. Follows redirects."""
        headers = {
            "Cookie": "; ".join(f"{name}={cookie.coded_value}" for name, cookie in visitor.cookies.items()),
            "Content-Type": "application/x-www-form-urlencoded",
            "X-Country": visitor.country,
        }
        with closing(HTTPConnection(self.address, timeout=60)) as connection:
            connection.request("POST" if form else "GET", path, urlencode(form) or None, headers)
            response = connection.getresponse()
            page = response.read().decode()
        visitor.cookies.load(response.getheader("Set-Cookie", ""))
        if location := response.getheader("Location"):
            return self.load(visitor, location)
        if response.status != HTTPStatus.OK and "Your order was not placed" not in page:
            raise RuntimeError(f"{path} answered {response.status}: {page}")
        return page


def main() -> None:
    parser = argparse.ArgumentParser(description="Sends visitors to the shop, one day's worth after another.")
    parser.add_argument("address", nargs="?", default="127.0.0.1:5000")
    parser.add_argument("--days", type=int, default=1)
    parser.add_argument("--visitors", type=int, default=200, help="new visitors per product and day")
    parser.add_argument("--only", choices=PRODUCTS, help="send visitors for one product")
    parser.add_argument("--day-length", type=float, default=0, metavar="SECONDS", help="the least time per day")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    traffic = Traffic(options.address, options.seed)
    for day in range(options.days):
        end = time.monotonic() + options.day_length
        counts = traffic.run_day(day, dict.fromkeys([options.only] if options.only else PRODUCTS, options.visitors))
        print(f"day {day}: {describe(counts)}")
        time.sleep(max(end - time.monotonic(), 0))


def describe(counts: Counter[str]) -> str:
    return "{new} new and {returning} returning visitors, {orders} orders, {failed} failed".format_map(counts)


if __name__ == "__main__":
    main()
