"""Drives memory, design from a goal, variations and uplift through the command line.

PYTHONPATH=tests python -m ask.memory
"""

import base64
import csv
import json
import random
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from xml.etree import ElementTree

from harness import Node, wait_for

HISTORY = """experiment,description,metric,effect,se
stars,Ratings on the checkout page,purchase,0.12,0.05
timer,A countdown at checkout,purchase,-0.03,0.04
quotes,Testimonials on the home page,purchase,0.25,0.1
guest,Guest checkout,purchase,0.08,0.02
seal,A security seal,purchase,0.4,0.15
green,A green button,purchase,0.01,0.03
"""


@contextmanager
def serving(node: Node, *settings: str) -> Iterator[None]:
    node.options = ["--data=data", *(f"--set={setting}" for setting in settings)]
    node.start()
    yield
    node.stop()


def assert_rejects(node: Node, line: str, reason: str, stdin: str = "") -> None:
    message = node.refused(line, stdin=stdin)
    assert reason in message, f"{line}: {message}"


class Model(BaseHTTPRequestHandler):
    """An OpenAI-compatible endpoint whose copy includes a claim that nobody supplied."""

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        reply: dict[str, Any] = {"model": "test", "usage": {"prompt_tokens": 1, "total_tokens": 1}}
        if self.path.endswith("/embeddings"):
            texts = [request["input"]] if isinstance(request["input"], str) else request["input"]
            vectors = [[1.0, 0.0] if "padlock" in text or "seal" in text else [0.0, 1.0] for text in texts]
            reply["data"] = [{"index": index, "embedding": vector} for index, vector in enumerate(vectors)]
        elif self.path.endswith("/generations"):
            reply["data"] = [{"b64_json": base64.b64encode(b"\x89PNG\r\n\x1a\n" + bytes(16)).decode()}]
        else:
            content = json.dumps({"variations": ["Get free shipping", "Make it yours", 7]})
            reply["choices"] = [{"finish_reason": "stop", "message": {"role": "assistant", "content": content}}]
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(reply).encode())


def users() -> Iterator[tuple[str, str, int]]:
    """Device, variant and purchase. The variant helps on mobile and hurts on desktop."""
    rng = random.Random(1)
    rates = {("mobile", "off"): 0.1, ("mobile", "on"): 0.4, ("desktop", "off"): 0.4, ("desktop", "on"): 0.2}
    for number in range(2_000):
        device, variant = ("mobile", "desktop")[number % 2], "off" if number % 5 else "on"
        yield device, variant, int(rng.random() < rates[device, variant])


def check_files(node: Node) -> None:
    assert abs(node.read("memory meta - --method pm", stdin=HISTORY)["tau_squared"] - 0.0143878946) < 1e-6
    assert abs(node.read("memory meta - --method dl", stdin=HISTORY)["estimate"] - 0.0779798561) < 1e-6
    assert_rejects(node, "memory meta -", "line 2", "effect,se\n0.1,0\n")

    table = "device,arm,bought\n" + "".join(f"{d},{v},{y}\n" for d, v, y in users()) + "mobile,,\n"
    report = node.read("uplift - --treatment arm --outcome bought --scores scores.csv --plot plots", stdin=table)
    assert report["qini"] > report["qini_lower"] > 0 and report["rules"][0] == 'device = "mobile" -> on', report
    scores = csv.DictReader((node.folder / "scores.csv").read_text().splitlines())
    assert [float(row["uplift"]) > 0 for row in scores] == [number % 2 == 0 for number in range(2_001)]
    assert ElementTree.parse(node.folder / "plots/qini.svg").getroot().tag.endswith("svg")
    assert_rejects(node, "uplift - --treatment arm --outcome bougth", "did you mean", table)


def check_empty_cluster(node: Node) -> None:
    design = node.run("design goal improve checkout conversion")
    assert "no experiment history" in design and "%" not in design, design
    assert node.read("design goal reduce churn --start 1")["state"] == "RUNNING"
    for variants in (6, 11):
        node.run("variation generate checkout button --apply")
        assert len(node.read("flag get checkout-button")["variants"]) == variants
    node.run("variation generate hero image --current 'Tea & cake' --images banners")
    banners = [ElementTree.parse(path).getroot() for path in node.folder.glob("banners/*.svg")]
    assert ["".join(banner.itertext()) for banner in banners] == ["Tea & cake"] * 5


def check_experiment(node: Node) -> None:
    node.run("metric set purchase --kind proportion --direction higher")
    node.run("flag set wallet --type boolean --variant off=false --variant on=true --default off --safe off")
    node.run(
        "experiment create wallet --flag wallet --arm off --arm on --primary-metric purchase "
        "--policy fixed --dimension device --min-duration 0s"
    )
    node.run("experiment start wallet")
    assert_rejects(node, "experiment uplift wallet", "no users are sampled")
    exposures = [
        {"experiment": "wallet", "unit": f"u{number}", "variant": variant, "attributes": {"device": device}}
        for number, (device, variant, _) in enumerate(users())
    ]
    outcomes = [{"metric": "purchase", "unit": f"u{n}", "value": 1} for n, user in enumerate(users()) if user[2]]
    node.call("FactService/ReportExposures", {"environment": "shop", "exposures": exposures})
    node.call("FactService/ReportOutcomes", {"environment": "shop", "outcomes": outcomes})

    assert_rejects(node, "experiment uplift wallet --groups age", "not a declared dimension")
    report = node.read("experiment uplift wallet --groups device")["report"]
    assert report["heterogeneity"] and report["fairness"][0]["warnings"], report
    assert_rejects(node, "experiment uplift wallet --apply", "stop it first")
    node.run("experiment stop wallet")
    node.run("experiment uplift wallet --apply")
    for device, variant in (("mobile", "on"), ("desktop", "off")):
        request = {"environment": "shop", "flag": "wallet", "context": {"targetingKey": "new", "device": device}}
        assert node.call("EvaluationService/Evaluate", request)["variant"] == variant
    wait_for("the summary", lambda: "[payment] purchase: measured" in node.run("memory search wallet"))


def check_history(node: Node) -> None:
    assert_rejects(node, "memory import - --source old", "nothing was sent", HISTORY + "bad,,purchase,0.1,0\n")
    node.run("memory import - --source old", stdin=HISTORY)
    node.run("memory import - --source retail --benchmark", stdin=HISTORY)
    stats = node.read("memory stats")
    assert stats["experiments"] == 7 and stats["benchmarks"][0]["verdict"] == "similar", stats
    node.run("memory forget retail")
    assert "retail" not in node.run("memory stats")
    similar = node.read("memory similar a refund guarantee")
    assert 0 < similar["matches"][0]["entry"]["effects"][0]["shrunken"]["estimate"] < 0.4, similar
    best = node.read("design goal improve checkout conversion")["hypotheses"][0]
    assert "device = mobile" in best["hypothesis"] and best["sampleSize"] and best["probabilityOfSuccess"], best
    assert node.read("design goal improve checkout conversion --start 1")["state"] == "RUNNING"


def check_warm_start(node: Node) -> None:
    """On data that show no difference, only the bandit that knows the history favors the treatment."""
    for key, option in (("cold", ""), ("warm", "--warm-start")):
        node.run(f"flag set {key} --type boolean --variant off=false --variant on=true --default off --safe off")
        node.run(
            f"experiment create {key} --flag {key} --arm off --arm on --established on "
            f"--primary-metric purchase {option}"
        )
        node.run(f"experiment start {key} --autonomy A4")
        exposures = [{"experiment": key, "unit": f"w{n}", "variant": ("off", "on")[n % 2]} for n in range(200)]
        node.call("FactService/ReportExposures", {"environment": "shop", "exposures": exposures})
    outcomes = [{"metric": "purchase", "unit": f"w{n}"} for n in range(40)]
    node.call("FactService/ReportOutcomes", {"environment": "shop", "outcomes": outcomes})

    def treated(key: str) -> int:
        return int(node.read(f"experiment get {key}")["allocation"]["weightsBasisPoints"][1])

    assert node.read("experiment get warm")["bandit"]["priors"][0]["lift"] > 0
    wait_for("the prior to move traffic", lambda: treated("warm") > 5_500)
    assert treated("cold") == 5_000


def check_models(node: Node) -> None:
    model = ThreadingHTTPServer(("127.0.0.1", 0), Model)
    threading.Thread(target=model.serve_forever, daemon=True).start()
    endpoint = f"llm.endpoint=http://127.0.0.1:{model.server_port}/v1"
    with serving(node, endpoint, "llm.model=test", "llm.embedding_model=test", "llm.image_model=test"):
        assert node.run("memory search padlock").startswith("seal")
        copy = node.run("variation generate checkout button")
        assert "Make it yours" in copy and "shipping" not in copy, copy
        assert copy.count("Forecast:") == 1 and "of the kind urgency" in copy, copy
        node.run("variation generate hero image --images drawn")
        assert list(node.folder.glob("drawn/*.png"))
        model.shutdown()
        model.server_close()
        assert "keyword only" in node.run("memory search checkout")
        assert "The model was not used" in node.run("variation generate checkout button")


def main() -> None:
    with ExitStack() as stack:
        node = Node(stack)
        node.environment = "shop"
        node.cwd = node.folder
        check_files(node)
        with serving(node):
            check_empty_cluster(node)
            check_experiment(node)
            check_history(node)
            check_warm_start(node)
        check_models(node)


if __name__ == "__main__":
    main()
