"""Asks new questions about an ended experiment, and compares the answers with pandas on the visitors' record."""

import argparse

import pandas as pd

from shop.deployment import Deployment, deploy
from shop.traffic import Traffic

FLAG = "free-shipping"
VARIANTS = {"plain": "off", "free shipping": "on"}


def run_experiment(deployment: Deployment, seed: int) -> Traffic:
    deployment.cluster.run("history set --on")
    deployment.cluster.run("metric set purchase --kind proportion --direction higher")
    # The faulty address check fails half of the checkouts, so that the funnel loses visitors at each step.
    deployment.cluster.run("flag set address-check --type boolean --variant on=true --default on")
    deployment.start_even_split(FLAG, "--primary-metric purchase")
    # The history orders a funnel's steps by the second.
    traffic = Traffic(deployment.shop, seed, concurrency=48, seconds_in_cart=1)
    with deployment.open_shop(OTEL_SDK_DISABLED="true"):
        traffic.run_day(0, {"coffee": 240, "grinder": 20})
        # Everyone who would come back does so at once, for second orders. Those for a grinder are in no experiment.
        traffic.returning[1] = [one for day in sorted(traffic.returning) for one in traffic.returning.pop(day)]
        traffic.run_day(1, {})
    deployment.cluster.run(f"experiment stop {FLAG}")
    return traffic


def record(traffic: Traffic) -> pd.DataFrame:
    """One row for each visitor who saw the coffee's page, from what they read and did."""
    visitors = [one for one in traffic.visitors if one.product == "coffee"]
    users = pd.DataFrame({"variant": VARIANTS[one.first_offer], "country": one.country} for one in visitors)
    actions = pd.DataFrame(
        {"user": user, "step": step, **vars(action)}
        for user, one in enumerate(visitors)
        for step, action in enumerate(one.actions)
    )
    carts, orders = actions[actions["kind"] == "cart"], actions[actions["kind"] == "order"]
    after_cart = orders[orders["step"] > orders["user"].map(carts.groupby("user")["step"].min())]
    return users.assign(
        all="all",
        cart=users.index.isin(carts["user"]),
        checkout=users.index.isin(after_cart["user"]),
        purchase=users.index.isin(orders["user"]),
        revenue=orders.groupby("user")["amount"].sum(),
        members=orders[orders["signed_in"]].groupby("user")["amount"].sum(),
    ).fillna(0)


def compare(deployment: Deployment, users: pd.DataFrame, metric: str, by: str = "all") -> None:
    options = f"--metric {metric}" + ("" if by == "all" else f" --by {by}")
    result = deployment.cluster.read(f"experiment query {FLAG} {options}")
    assert result["complete"], result.get("gaps")
    rows = pd.DataFrame(result["rows"]).fillna({"mean": 0}).set_index(["segment", "variant"]).sort_index()
    expected = users.groupby([by, "variant"]).agg(users=(metric, "size"), mean=(metric, "mean"))
    pd.testing.assert_frame_equal(rows[["users", "mean"]], expected, check_names=False, check_dtype=False, rtol=1e-9)
    print(f"PASS {options}: {len(expected)} rows of {len(users)} users equal pandas")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="seed of the visitors' behavior")
    options = parser.parse_args()
    with deploy(size=1) as deployment:
        users = record(run_experiment(deployment, options.seed))
        assert 0 < users["members"].sum() < users["revenue"].sum(), "the filter must leave out some orders"
        assert 0 < users["checkout"].sum() < users["cart"].sum() < len(users), "each step must lose visitors"

        deployment.cluster.run("metric set revenue --kind mean --event purchase")
        deployment.cluster.run("metric set members --kind mean --event purchase --where 'signedIn = true'")
        deployment.cluster.run("metric set checkout --step add_to_cart --step purchase")
        compare(deployment, users, "members")
        compare(deployment, users, "checkout")
        steps = deployment.cluster.read(f"experiment query {FLAG} --metric checkout")["steps"]
        carts = {row["variant"]: row["total"] for row in steps if row["step"] == "add_to_cart"}
        assert carts == users.groupby("variant")["cart"].sum().to_dict(), steps
        compare(deployment, users, "purchase", by="country")
        compare(deployment, users, "revenue", by="country")


if __name__ == "__main__":
    main()
