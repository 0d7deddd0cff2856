"""Writes the reference values in this folder with scipy and statsmodels.

    pip install -r tests/reference/requirements.txt
    python tests/reference/generate.py [--check]

With --check it writes nothing, and fails if the committed values differ from those it computes.

Where a library has the method, the value is the library's. Otherwise it is computed from the method's definition by numerical
integration, differentiation or root finding, rather than from the closed form that featureops uses.
The file formats are those of `featureops analyze --golden`.
"""

import json
import math
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy import integrate, optimize, special, stats
from statsmodels.regression.linear_model import OLS
from statsmodels.stats.multitest import multipletests
from statsmodels.stats.power import NormalIndPower, TTestIndPower
from statsmodels.stats.proportion import proportion_effectsize, samplesize_proportions_2indep_onetail
from statsmodels.tools.numdiff import approx_fprime_cs

Json = dict[str, Any]
Array = NDArray[np.float64]
ALPHA = 0.05


def root(function: Callable[[float], float], low: float, high: float) -> float:
    return float(optimize.brentq(function, low, high, xtol=1e-14, rtol=1e-13))


def integral(function: Callable[[float], float], low: float, high: float) -> float:
    return float(integrate.quad(function, low, high, epsabs=0, epsrel=1e-11, limit=200)[0])


def mixture_evidence(total: float, variance: float, best: float, sides: int) -> float:
    """The log of the mean of exp(l * total - l^2 * variance / 2) over a normal l, or a half-normal one for one side.

    The mixture is tuned to be tightest at the variance `best` (Howard, Ramdas, McAuliffe and Sekhon 2021).
    """
    twice = -2 * math.log(ALPHA * 2 / sides)
    precision = best / (twice + math.log1p(twice))

    def exponent(at: float) -> float:
        return at * total - at * at * (variance + precision) / 2

    peak, reach = total / (variance + precision), 12 / math.sqrt(variance + precision)
    low = peak - reach if sides == 2 else max(0, peak - reach)
    area = integral(lambda at: math.exp(exponent(at) - exponent(peak)), low, peak + reach)
    return exponent(peak) + math.log(area * math.sqrt(precision / (2 * math.pi)) * 2 / sides)


def mixture_boundary(variance: float, best: float, alpha: float, sides: int) -> float:
    """The sum at which the evidence reaches 1 / alpha."""
    return root(
        lambda total: mixture_evidence(total, variance, best, sides) + math.log(alpha),
        0,
        50 * math.sqrt(variance + best),
    )


def sums(kind: str, rows: Array) -> Json:
    """An arm in the format of `analyze --stats`. Each row is a user."""
    if kind == "proportion":
        return {"type": kind, "n": len(rows), "sum": rows.sum()}
    parts = [{"type": "mean", "n": len(rows), "sum": column.sum(), "sum_squares": column @ column} for column in rows.T]
    if kind == "mean":
        return parts[0]
    names = ("num", "den") if kind == "ratio" else ("post", "pre")
    return {
        "type": kind,
        "n": len(rows),
        **dict(zip(names, parts, strict=True)),
        "sum_products": rows[:, 0] @ rows[:, 1],
    }


def summary(estimate: float, error: float, freedom: float, users: int, prior_sd: float) -> Json:
    """Every method's result for one estimate."""
    student = stats.t(freedom, estimate, error)
    found: Json = {
        "frequentist": {
            "estimate": estimate,
            "se": error,
            "ci": student.interval(1 - ALPHA),
            "p_value": 2 * min(student.cdf(0), student.sf(0)),
        },
        "one_sided_greater": {"ci": [student.ppf(ALPHA), "inf"], "p_value": student.cdf(0)},
    }
    for planned in (1_000, 5_000, 50_000):
        radius = error * mixture_boundary(users, planned, ALPHA, 2) / math.sqrt(users)
        evidence = mixture_evidence(abs(estimate) / error * math.sqrt(users), users, planned, 2)
        found[f"sequential_{planned}"] = {
            "ci": [estimate - radius, estimate + radius],
            "p_value": min(1, math.exp(-evidence)),
        }

    # A normal prior acts as one more observation, at 0.
    fit = OLS([estimate / error, 0], [1 / error, 1 / prior_sd]).fit(cov_type="fixed scale")
    for name, mean, sd in (("bayes_flat", estimate, error), ("bayes_prior_rel_N(0,0.3^2)", fit.params[0], fit.bse[0])):
        belief = stats.norm(mean, sd)
        risks = [sd * stats.norm.expect(lambda z, at=at: z + at, lb=-at, ub=12) for at in (mean / sd, -mean / sd)]
        found[name] = {
            "estimate": mean,
            "sd": sd,
            "ci": belief.interval(1 - ALPHA),
            "chance_to_win": belief.sf(0),
            "risk": risks,
        }
    return found


def comparison(name: str, kind: str, control: Array, treatment: Array) -> Json:
    """The delta method on the users' column means, with numerical gradients."""
    arms, width = (control, treatment), control.shape[1]
    theta = stats.linregress(*np.vstack(arms).T[::-1]).slope if kind == "regression_adjusted" else 0

    def level(means: Array) -> Any:
        return means[0] / means[1] if kind == "ratio" else means[0] - theta * means[-1]

    def baseline(means: Array) -> Any:
        return level(means) if kind == "ratio" else means[0]

    def difference(means: Array) -> Any:
        return level(means[width:]) - level(means[:width])

    def lift(means: Array) -> Any:
        return difference(means) / baseline(means[:width])

    means = np.concatenate([arm.mean(axis=0) for arm in arms])
    # The variance of a proportion is p(1 - p), without Bessel's correction.
    covariances = [np.atleast_2d(np.cov(arm.T, ddof=int(kind != "proportion"))) / len(arm) for arm in arms]

    def variances(function: Callable[[Array], Any], at: Array) -> list[float]:
        gradients = approx_fprime_cs(at, function).reshape(2, width)
        return [float(own @ covariance @ own) for own, covariance in zip(gradients, covariances, strict=True)]

    parts = variances(difference, means)
    freedom = sum(parts) ** 2 / sum(part**2 / (len(arm) - 1) for part, arm in zip(parts, arms, strict=True))
    users = len(control) + len(treatment)
    absolute = summary(difference(means), math.sqrt(sum(parts)), freedom, users, 0.3 * baseline(means[:width]))
    if kind == "mean":
        welch = stats.ttest_ind(treatment[:, 0], control[:, 0], equal_var=False)
        absolute["frequentist"] |= {"ci": list(welch.confidence_interval(1 - ALPHA)), "p_value": welch.pvalue}
    # Randomization gives a covariate the same expectation in both arms, and the gradient is taken there.
    expectation = np.array([*means[:3], means[1]]) if kind == "regression_adjusted" else means
    relative = summary(lift(means), math.sqrt(sum(variances(lift, expectation))), freedom, users, 0.3)
    return {
        "id": name,
        "control": sums(kind, control),
        "treatment": sums(kind, treatment),
        "expected": {"absolute": absolute, "relative": relative},
    }


def analysis() -> Json:
    rng = np.random.RandomState(1)

    def converted(users: int, conversions: int) -> Array:
        return (np.arange(users) < conversions).astype(np.float64)[:, None]

    def spend(users: int, scale: float) -> Array:
        return np.round(scale * rng.lognormal(0, 0.8, (users, 1)), 2)

    def orders(users: int, scale: float) -> Array:
        count = 1.0 + rng.poisson(2, (users, 1))
        return np.hstack([count * spend(users, scale), count])

    def returning(users: int, scale: float) -> Array:
        before = spend(users, 10)
        return np.hstack([np.round(0.7 * before + spend(users, scale), 2), before])

    cases = [
        comparison("proportion_large", "proportion", converted(40_000, 4_000), converted(40_400, 4_250)),
        comparison("proportion_unequal", "proportion", converted(18_000, 3_600), converted(2_000, 372)),
        comparison("mean_small", "mean", spend(25, 20), spend(32, 22)),
        comparison("mean_large", "mean", spend(12_000, 20), spend(12_000, 19.7)),
        comparison("ratio", "ratio", orders(3_000, 20), orders(3_100, 22)),
        comparison("cuped", "regression_adjusted", returning(2_000, 5), returning(2_000, 5.7)),
    ]
    return {"tolerance": {"rel": 1e-7, "abs": 1e-12}, "cases": cases}


def sample_ratio() -> Json:
    cases = []
    for users, weights in (
        ([5_000, 5_000], [0.5, 0.5]),
        ([5_060, 4_940], [0.5, 0.5]),
        ([50_700, 49_300], [0.5, 0.5]),
        ([8_950, 1_050], [0.9, 0.1]),
        ([2_100, 2_950, 4_950], [0.2, 0.3, 0.5]),
        ([1_200, 1_000, 1_000, 800], [0.25, 0.25, 0.25, 0.25]),
    ):
        p_value = stats.chisquare(users, np.multiply(weights, sum(users))).pvalue
        cases.append({"users": users, "weights": weights, "p_value": p_value, "flag_at_0_001": p_value < 0.001})
    return {"tolerance": {"rel": 1e-8}, "cases": cases}


def multiplicity() -> Json:
    corrections, e_values = [], []
    for alpha, p_values in (
        (0.05, [0.039, 0.001, 0.74, 0.008, 0.041, 0.2, 0.012, 0.06]),
        (0.1, [0.02, 0.02, 0.02, 0.5, 1.0]),
        (0.05, [0.03]),
    ):
        case: Json = {"alpha": alpha, "p": p_values}
        for method in ("fdr_bh", "fdr_by", "holm", "bonferroni"):
            reject, adjusted, *_ = multipletests(p_values, alpha, method)
            case[method] = {"reject": reject, "adjusted": adjusted}
        corrections.append(case)
    # e-BH is Benjamini-Hochberg on the reciprocals.
    for values in ([150.0, 0.5, 55.0, 3.0, 36.0], [19.0, 30.0, 2.0]):
        reject = multipletests(np.minimum(1, np.reciprocal(values)), ALPHA, "fdr_bh")[0]
        e_values.append({"alpha": ALPHA, "e": values, "reject": reject})
    return {"tolerance": {"rel": 1e-9}, "bh": corrections, "ebh": e_values}


def sample_size() -> Json:
    def solve(test: Any, effect: float, alpha: float, power: float, ratio: float) -> float:
        # The bracket stays near the normal approximation: far from it, the noncentral t distribution returns NaN.
        guess = (stats.norm.isf(alpha / 2) + stats.norm.ppf(power)) ** 2 * (1 + 1 / ratio) / effect**2
        return root(lambda users: test.power(effect, users, alpha, ratio=ratio) - power, 0.9 * guess, 1.2 * guess)

    proportions, means = [], []
    for alpha, power, ratio in ((0.05, 0.8, 1.0), (0.01, 0.9, 1.0), (0.05, 0.8, 0.25)):
        goal = {"alpha": alpha, "power": power, "ratio": ratio}
        for rate, lift in ((0.02, 0.1), (0.4, -0.05)):
            treated = rate * (1 + lift)
            pooled = samplesize_proportions_2indep_onetail(rate - treated, treated, power, ratio, alpha)
            arcsine = solve(NormalIndPower(), proportion_effectsize(treated, rate), alpha, power, ratio)
            proportions.append(
                goal | {"p1": rate, "rel_mde": lift, "n1_pooled": pooled, "n1_cohen_h_statsmodels": arcsine}
            )
        means += [goal | {"d": size, "n1": solve(TTestIndPower(), size, alpha, power, ratio)} for size in (0.05, 0.8)]
    return {"proportions": proportions, "means": means}


def midexperiment_power() -> Json:
    def case(users: int, lift: float, sequential: bool) -> Json:
        control, treatment, variance = 10.0, 10.2, 60.0
        error_now = math.sqrt(variance / users * (1 + (treatment / control) ** 2)) / control

        def power(factor: float) -> float:
            total, error = 2 * users * (1 + factor), error_now / math.sqrt(1 + factor)
            critical = (
                mixture_boundary(total, 5_000, ALPHA, 2) / math.sqrt(total) if sequential else stats.norm.isf(ALPHA / 2)
            )
            return float(stats.ncx2.sf(critical**2, 1, (lift / error) ** 2))

        factor = root(lambda factor: power(factor) - 0.8, 0, 100)
        given = {
            "n_per_arm": users,
            "mean_a": control,
            "mean_b": treatment,
            "var": variance,
            "mde": lift,
            "sequential": sequential,
        }
        return given | {"power_now": power(0), "scaling_factor": factor, "additional_users": 2 * users * factor}

    cases = [
        case(users, lift, sequential) for users, lift in ((1_000, 0.05), (8_000, 0.02)) for sequential in (False, True)
    ]
    return {"tolerance": {"rel": 1e-7}, "cases": cases}


def confidence_sequences() -> Json:
    def boundaries(variance: float, best: float, alpha: float) -> Json:
        return {
            "v": variance,
            "v_opt": best,
            "alpha": alpha,
            "normal_mixture_two_sided": mixture_boundary(variance, best, alpha, 2),
            "normal_mixture_one_sided": mixture_boundary(variance, best, alpha, 1),
            "normal_log_mixture": mixture_evidence(20, variance, best, 2),
        }

    def bernoulli(users: int, successes: int, best: int) -> Json:
        """The rates at which a beta-binomial mixture is 1 / alpha times as likely as the binomial."""
        twice = -2 * math.log(ALPHA)
        strength = best / (twice + math.log1p(twice)) - 1

        def excess(rate: float) -> float:
            mixture = stats.betabinom.logpmf(successes, users, strength * rate, strength * (1 - rate))
            return float(mixture - stats.binom.logpmf(successes, users, rate) + math.log(ALPHA))

        ends = {"lo": root(excess, 1e-9, successes / users), "hi": root(excess, successes / users, 1 - 1e-9)}
        return {"n": users, "successes": successes, "t_opt": best, "alpha": ALPHA} | ends

    return {
        "tolerance": {"rel": 1e-7},
        "boundaries": [
            boundaries(v, best, alpha) for v in (10, 1_000, 100_000) for best in (100, 5_000) for alpha in (0.05, 0.01)
        ],
        "bernoulli_cs": [bernoulli(50, 7, 100), bernoulli(1_000, 480, 500), bernoulli(20_000, 150, 5_000)],
    }


def group_sequential() -> Json:
    """Three looks that spend alpha * t^2, by integrating over the earlier looks' statistics."""
    looks, planned = ((1_000, 100, 118), (2_500, 255, 296), (4_000, 402, 471)), 8_000
    shares = [2 * users / planned for users, _, _ in looks]
    nodes, weights = special.roots_legendre(200)
    # The paths that have not stopped, as scores and their probabilities.
    scores, mass = np.zeros(1), np.ones(1)
    rows, expected = [], []
    for day, (users, control, treatment) in enumerate(looks):
        before, share = shares[day - 1] if day else 0, shares[day]
        step = stats.norm(scores, math.sqrt(share - before))
        spend = ALPHA * (share**2 - before**2)
        edge = float(
            optimize.brentq(
                lambda at, step, mass, spend: mass @ (step.sf(at) + step.cdf(-at)) - spend, 0, 10, (step, mass, spend)
            )
        )
        scores = edge * nodes
        mass = edge * weights * (step.pdf(scores[:, None]) @ mass)

        difference = (treatment - control) / users
        error = math.sqrt(sum(stats.bernoulli.var(count / users) for count in (control, treatment)) / users)
        fixed, adjusted = error * stats.norm.isf(ALPHA / 2), error * edge / math.sqrt(share)
        rows += [
            {"day": day, "g": arm, "n": users, "s": count, "exp": planned}
            for arm, count in (("control", control), ("treat", treatment))
        ]
        expected.append(
            {
                "difference": difference,
                "ci_lower": difference - fixed,
                "ci_upper": difference + fixed,
                "adjusted ci_lower": difference - adjusted,
                "adjusted ci_upper": difference + adjusted,
            }
        )
    return {"tolerance": {"abs": 1e-7}, "input": rows, "expected": expected}


def best_arm() -> Json:
    def probabilities(beliefs: list[Any]) -> list[float]:
        def of(own: Any) -> float:
            others = [other for other in beliefs if other is not own]
            return integral(
                lambda at: own.pdf(at) * math.prod(other.cdf(at) for other in others), own.ppf(1e-13), own.isf(1e-13)
            )

        return [of(own) for own in beliefs]

    cases = []
    for arms in (
        [(200, 18), (220, 27)],
        [(5_000, 500), (5_000, 540)],
        [(3_000, 150), (1_200, 70), (8_000, 430)],
        [(2_000, 400), (2_000, 410), (2_000, 385), (2_000, 440), (2_000, 300)],
    ):
        normal = [stats.norm(wins / users, stats.sem(np.arange(users) < wins)) for users, wins in arms]
        beta = [stats.beta(1 + wins, 1 + users - wins) for users, wins in arms]
        cases.append(
            {
                "arms": [{"n": users, "sum": wins} for users, wins in arms],
                "exact_best_arm_prob": probabilities(normal),
                "peer_best_arm_prob": probabilities(beta),
            }
        )
    return {"cases": cases}


def off_policy() -> Json:
    """Logged propensities `p`, the target policy's probabilities `pi`, and rewards `y`."""
    rng = np.random.RandomState(2)
    logged, target = rng.choice([0.2, 0.3, 0.5], 400), rng.choice([0.1, 0.3, 0.6], 400)
    rewards = rng.binomial(1, 0.1 + target / 2)
    weights = target / logged
    return {
        "p": logged,
        "pi": target,
        "y": rewards,
        "IPS": np.mean(weights * rewards),
        "SNIPS": np.average(rewards, weights=weights),
    }


def uplift() -> Json:
    """Qini and AUUC by scikit-uplift's definitions: the area above random targeting, as a share of a perfect ranking's."""
    rng = np.random.RandomState(3)
    score, treated = np.round(rng.uniform(size=200), 2), rng.binomial(1, 0.5, 200)
    outcome = rng.binomial(1, 0.15 + 0.5 * score * treated)

    def area(ranking: Any, is_qini: bool) -> float:
        users, heights = [0], [0.0]
        for threshold in np.unique(ranking)[::-1]:
            arms = [outcome[(ranking >= threshold) & (treated == arm)] for arm in (0, 1)]
            control, treatment = (arm.mean() if len(arm) else 0.0 for arm in arms)
            users.append(len(arms[0]) + len(arms[1]))
            heights.append((treatment - control) * (len(arms[1]) if is_qini else users[-1]))
        return float(integrate.trapezoid(heights, users) - users[-1] * heights[-1] / 2)

    tie_break = outcome if np.sum(outcome > treated) > np.sum(outcome < treated) else treated
    return {
        "score": score,
        "treatment": treated,
        "y": outcome,
        "qini": area(score, True) / area(outcome * (2 * treated - 1), True),
        "auuc": area(score, False) / area(2 * (outcome == treated) + tie_break, False),
    }


FILES: dict[str, Callable[[], Json]] = {
    "analysis.json": analysis,
    "bandit_weights.json": best_arm,
    "confseq.json": confidence_sequences,
    "group_sequential.json": group_sequential,
    "midexperiment_power.json": midexperiment_power,
    "multiplicity.json": multiplicity,
    "off_policy.json": off_policy,
    "sample_size.json": sample_size,
    "srm.json": sample_ratio,
    "uplift.json": uplift,
}


def render(content: Json) -> str:
    """JSON with one case per line and 13 significant digits."""
    text = json.dumps(content, default=lambda value: value.tolist(), allow_nan=False)
    fields = []
    for name, value in json.loads(text, parse_float=lambda number: float(f"{float(number):.13g}")).items():
        if isinstance(value, list) and isinstance(value[0], dict):
            fields.append(f' "{name}": [\n' + ",\n".join(f"  {json.dumps(case)}" for case in value) + "\n ]")
        else:
            fields.append(f' "{name}": {json.dumps(value)}')
    return "{\n" + ",\n".join(fields) + "\n}\n"


def agree(left: Any, right: Any) -> bool:
    """Equal, except for the last digits, which depend on the processor."""
    if isinstance(left, dict) and isinstance(right, dict):
        return left.keys() == right.keys() and all(agree(left[name], right[name]) for name in left)
    if isinstance(left, list) and isinstance(right, list):
        return len(left) == len(right) and all(map(agree, left, right))
    if isinstance(left, float) and isinstance(right, float):
        return math.isclose(left, right, rel_tol=1e-8, abs_tol=1e-14)
    return bool(left == right)


def main(arguments: list[str]) -> None:
    if arguments not in ([], ["--check"]):
        sys.exit("usage: generate.py [--check]")
    for name, compute in FILES.items():
        path, text = Path(__file__).with_name(name), render(compute())
        if not arguments:
            path.write_text(text)
        elif not agree(json.loads(path.read_text()), json.loads(text)):
            sys.exit(f"{path} is out of date: run generate.py")


if __name__ == "__main__":
    main(sys.argv[1:])
