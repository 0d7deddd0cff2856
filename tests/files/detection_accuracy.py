"""Score `detect`, `rca` and `localize` on public data sets, beside simple baselines.

Usage: PYTHONPATH=tests python3 -m files.detection_accuracy DATA

DATA holds any of anomaly/nab, rca/sock-shop, rca/petshop and localisation/*, in their published layouts.
"""

import csv
import json
import math
import shlex
import sys
from collections import defaultdict
from itertools import groupby
from pathlib import Path
from statistics import fmean
from typing import Any

from harness import Client

# The costs of a false positive and of a missed window.
NAB_PROFILES = {"standard": (0.11, 1.0), "low FP": (0.22, 1.0), "low FN": (0.11, 2.0)}

# A row's score, its NAB weight, and the window that it lies in.
Detection = tuple[float, float, str | None]
Segment = frozenset[str]


def featureops(*arguments: str | Path) -> Any:
    return Client().read(shlex.join(map(str, arguments)))


def read(path: Path) -> list[list[str]]:
    with path.open(newline="") as file:
        return list(csv.reader(file))


def nab_sigmoid(position: float) -> float:
    return -1.0 if position > 3 else 2 / (1 + math.exp(5 * position)) - 1


def nab_weights(name: str, times: list[str], windows: list[list[str]]) -> list[tuple[float, str | None]]:
    weights: list[tuple[float, str | None]] = [(-1.0, None)] * len(times)
    for start, end in windows:
        inside = [row for row, time in enumerate(times) if start[:19] <= time <= end[:19]]
        for row in inside:
            weights[row] = (nab_sigmoid((row - inside[-1] - 1) / len(inside)) / nab_sigmoid(-1), name + start)
        for row in range(inside[-1] + 1, len(times)):
            weights[row] = (nab_sigmoid((row - inside[-1]) / (len(inside) - 1)), None)
    return weights


def nab_curve(detections: list[Detection], false_positive: float, missed: float) -> dict[float, float]:
    """The normalized NAB score at each threshold. Detections are sorted by falling score."""
    best = {window: -missed for _, _, window in detections if window}
    total, curve = 0.0, {math.inf: 0.0}
    for threshold, rows in groupby(detections, key=lambda row: row[0]):
        for _, weight, window in rows:
            if window is None:
                total += false_positive * weight
            elif weight > best[window]:
                total += weight - best[window]
                best[window] = weight
        curve[threshold] = 100 * total / (len(best) * (1 + missed))
    return curve


def running_z(values: list[float]) -> list[float]:
    scores, mean, squares = [], 0.0, 0.0
    for count, value in enumerate(values, 1):
        error = value - mean
        scores.append(abs(error) / (math.sqrt(squares / count) or 1e-9))
        mean += error / count
        squares += error * (value - mean)
    return scores


def nab(folder: Path) -> None:
    windows = json.loads((folder / "combined_windows.json").read_text())
    names = [name for name in windows if (folder / name).exists()]
    methods: dict[str, list[Detection]] = defaultdict(list)
    for name in names:
        rows = read(folder / name)[1:]
        weights = nab_weights(name, [row[0] for row in rows], windows[name])
        probation = min(int(0.15 * len(rows)), 750)
        for method, scores in (
            ("featureops", featureops("detect", folder / name)["scores"]),
            ("running z-score", running_z([float(row[1]) for row in rows])),
        ):
            methods[method] += [(score, *weight) for score, weight in zip(scores, weights, strict=True)][probation:]
    print(f"NAB, {len(names)} series: {' / '.join(NAB_PROFILES)}")
    for method, detections in methods.items():
        detections.sort(key=lambda row: -row[0])
        curves = [nab_curve(detections, *costs) for costs in NAB_PROFILES.values()]
        print(f"  {method}, best threshold:", " / ".join(f"{max(curve.values()):.1f}" for curve in curves))
        if method == "featureops":
            default = min(threshold for threshold in curves[0] if threshold >= 0.5)
            print(f"  {method}, threshold 0.5:", " / ".join(f"{curve[default]:.1f}" for curve in curves))


def three_sigma(normal: Path, anomalous: Path, header_rows: int, kind: str = "") -> list[str]:
    """The first header cell of each column, ordered by the column's largest z-score."""

    def columns(path: Path) -> dict[tuple[str, ...], list[float]]:
        cells = list(zip(*read(path), strict=True))[1:]
        return {column[:header_rows]: [float(cell) for cell in column[header_rows:] if cell] for column in cells}

    after, scores = columns(anomalous), {}
    sign = -1 if kind == "availability" else 1
    for name, values in columns(normal).items():
        if values and after.get(name) and (not kind or kind in name):
            mean = fmean(values)
            deviation = math.sqrt(fmean((value - mean) ** 2 for value in values)) if len(set(values)) > 1 else math.inf
            scores[name] = max(sign * (value - mean) for value in after[name]) / deviation
    return [name[0] for name in sorted(scores, key=lambda name: -scores[name])]


def print_ranks(title: str, methods: dict[str, list[tuple[str, list[str]]]]) -> None:
    print(title)
    for method, cases in methods.items():
        top = [fmean(truth in list(dict.fromkeys(ranking))[:k] for truth, ranking in cases) for k in range(1, 6)]
        print(f"  {method}: top-1 {top[0]:.2f}, top-3 {top[2]:.2f}, Avg@5 {fmean(top):.2f} ({len(cases)} cases)")


def sock_shop(folder: Path) -> None:
    methods = defaultdict(list)
    for normal in sorted(folder.glob("*/*/normal.csv")):
        truth, anomalous = "_".join(normal.parts[-3].rsplit("-", 1)), normal.with_name("anomalous.csv")
        ranking = featureops("rca", "--normal", normal, "--anomalous", anomalous)["ranking"]
        methods["featureops"].append((truth, [cause["metric"] for cause in ranking]))
        methods["3-sigma"].append((truth, three_sigma(normal, anomalous, 1)))
    print_ranks("Sock Shop, by metric", methods)


def petshop(folder: Path) -> None:
    methods = defaultdict(list)
    for normal in sorted(folder.glob("*/noissue/metrics.csv")):
        scenario = normal.parents[1]
        for path in sorted(scenario.glob("*/issue_*/target.json")):
            label, anomalous = json.loads(path.read_text()), path.with_name("metrics.csv")
            kind, truth = label["target"]["metric"], label["root_cause"]["node"]
            graph = ["--graph", str(scenario / "graph.csv")]
            for method, options in (("", []), (" --graph", graph), (" --graph --match", [*graph, "--match", kind])):
                ranking = featureops("rca", "--normal", normal, "--anomalous", anomalous, *options)["ranking"]
                methods[f"{kind}, featureops{method}"].append((truth, [cause["service"] for cause in ranking]))
            methods[f"{kind}, 3-sigma on these metrics"].append((truth, three_sigma(normal, anomalous, 4, kind)))
    print_ranks("PetShop, by service", methods)


def largest_contributor(header: list[str], rows: list[list[str]]) -> set[Segment]:
    changes: dict[str, float] = defaultdict(float)
    for *values, actual, expected in rows:
        for dimension, value in zip(header, values, strict=False):
            changes[f"{dimension}={value}"] += float(actual) - float(expected)
    return {frozenset([max(changes, key=lambda key: abs(changes[key]))])}


def localization(folder: Path) -> None:
    methods = defaultdict(list)
    for name, causes, *_ in read(folder / "injection_info.csv")[1:]:
        path = folder / f"{name}.csv"
        if not path.exists():
            continue
        header, *rows = read(path)
        truth = {frozenset(cause.split("&")) for cause in causes.split(";")}
        result = featureops(
            "localize", path, "--dimensions", ",".join(header[:-2]), "--actual", "real", "--expected", "predict"
        )
        found = {frozenset(map("=".join, segment["where"].items())) for segment in result["segments"]}
        methods["featureops"].append((truth, found))
        methods["largest contributor"].append((truth, largest_contributor(header, rows)))
    print(f"Localization, {folder.name}")
    for method, cases in methods.items():
        score = (
            2 * sum(len(real & named) for real, named in cases) / sum(len(real) + len(named) for real, named in cases)
        )
        print(f"  {method}: micro-F1 {score:.2f} ({len(cases)} cases)")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    reports = {"anomaly/nab": nab, "rca/sock-shop": sock_shop, "rca/petshop": petshop, "localisation/*": localization}
    found = [(report, folder) for name, report in reports.items() for folder in sorted(Path(sys.argv[1]).glob(name))]
    if not found:
        sys.exit(f"{sys.argv[1]} holds none of {', '.join(reports)}")
    for report, folder in found:
        report(folder)


if __name__ == "__main__":
    main()
