"""A/A experiments on a real node, with the identities that bias a naive count."""

import argparse
import random
import sys
from contextlib import ExitStack

from history.calls import event, exposure, query_experiment, send_events, start_experiment, start_node

SIGN_IN_RATE = {"a": 0.1, "b": 0.6}


def sign_ins(rng, key):
    """Arm b makes people sign in. Some have a second or a shared device, and some pay later under their user id."""
    exposures, events, later = [], [], []
    for number in range(1_500):
        user, device, arm = f"{key}-user-{number}", f"{key}-device-{number}", rng.choice("ab")
        exposures.append(exposure(device, arm, experiment=key))
        buys, signs_in = rng.random() < 0.3, rng.random() < SIGN_IN_RATE[arm]
        if not signs_in:
            events += [event("paid", device)] * buys
            continue
        exposures.append(exposure(user, arm, experiment=key, anonymousId=device))
        if rng.random() < 0.2:
            # A second device that is signed in from its first page gets the user's variant.
            exposures.append(exposure(user, arm, experiment=key, anonymousId=f"{device}-phone"))
        if rng.random() < 0.02:
            # Somebody else signs in on this device, and gets its variant.
            exposures.append(exposure(f"{user}-partner", arm, experiment=key, anonymousId=device))
        if buys and rng.random() < 0.5:
            later.append(event("paid", user))
        elif buys:
            events.append(event("paid", user, anonymousId=device))
    return exposures, events + later


def devices(rng, key):
    """Everybody signs in, and a third were randomized on two devices before that."""
    exposures, events = [], []
    for number in range(1_500):
        user, own = f"{key}-user-{number}", [f"{key}-device-{number}-{n}" for n in range(rng.choice((1, 1, 2)))]
        exposures += [exposure(device, rng.choice("ab"), experiment=key) for device in own]
        events += [event("sign-in", user, anonymousId=device) for device in own]
        if rng.random() < 0.3:
            events.append(event("paid", user, **rng.choice(({}, {"anonymousId": rng.choice(own)}))))
    return exposures, events


def accounts(rng, key):
    """Accounts differ in size and in their users' habits, which makes users' outcomes correlate."""
    exposures, events = [], []
    for number in range(300):
        account, arm, rate = f"{key}-account-{number}", rng.choice("ab"), rng.betavariate(1, 2)
        for member in range(min(int(rng.paretovariate(1.2)), 40)):
            user = f"{account}-user-{member}"
            exposures.append(exposure(user, arm, experiment=key, accountId=account))
            events += [event("paid", user)] * (rng.random() < rate)
    return exposures, events


def is_false(result):
    """A lift's interval is absent if it is unbounded, and excludes 0 exactly when that of the difference does."""
    row = result["rows"][1]
    return not row["differenceLower"] <= 0 <= row["differenceUpper"]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=200)
    seeds, failed = parser.parse_args().seeds, False
    for scenario, options in ((sign_ins, ""), (devices, ""), (accounts, "--randomize-by accountId")):
        false, unequal, lifts = {"verdicts": 0, "intervals": 0, "fixed-horizon tests": 0}, 0, []
        for first in range(0, seeds, 20):
            with ExitStack() as stack:
                node = start_node(stack)
                node.run("metric set paid --kind count")
                for seed in range(first, min(first + 20, seeds)):
                    key = f"e{seed}"
                    start_experiment(node, f"--primary-metric paid --min-duration 0s {options}", key)
                    send_events(node, *scenario(random.Random(seed), key))
                    node.run(f"experiment stop {key}")
                    result = query_experiment(node, key=key)
                    verdict = node.read(f"experiment analyze {key}")["decisions"][0]["verdict"]
                    fixed = node.read(f"experiment analyze {key} --method fixed")["results"][0]["relative"]
                    false["verdicts"] += verdict.lower() in ("ship", "kill")
                    false["intervals"] += is_false(query_experiment(node, "--per-user", key) if options else result)
                    false["fixed-horizon tests"] += not fixed["lower"] <= 0 <= fixed["upper"]
                    unequal += not result["agreesWithLedger"]
                    lifts.append(result["rows"][1]["lift"])
        print(f"{scenario.__name__}: false of {seeds}: {false}; mean lift {sum(lifts) / seeds:+.2%}; {unequal} unequal")
        # A fixed-horizon test spends its whole 5%, so it is allowed three standard errors more.
        limit = 0.05 * seeds + 3 * (0.0475 * seeds) ** 0.5
        failed |= unequal > 0 or false.pop("fixed-horizon tests") > limit or max(false.values()) > 0.05 * seeds
    sys.exit(failed)


if __name__ == "__main__":
    main()
