"""Runs the demo, checks every text that its commands and console pages show to a person, and walks its journeys.

PYTHONPATH=tests python -m demo.texts
"""

import html
import json
import re
import shlex
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from demo.words import Rules
from harness import BINARY, RUN_VARIABLES, Client, free_address
from manual.check import reference, unknown_words

READS = (
    "list|get|show|status|explain|usage|history|lint|report|check|analyze|query|series|uplift|stats|meta|similar"
    "|digest|members|assess|defaults|doctor|plan"
)
# The commands that take a resource of another kind than their first word.
SUBJECTS = {"stale": "flag", "impact": "flag", "guardrail": "flag", "rollout": "flag", "memory": "experiment"}
SENTENCES = ["what needs my attention?", "which experiments are running?", "what changed today?"]
FAULTS = {
    "basis points": r"(?i)basis.?points?|\bbps?\b",
    "an enum's name": r"(?i)unspecified",
    "seven digits or more": r"(?<![\w.:/+-])(?=(?:0\.0*)?[1-9](?:\.?\d){6})\d+\.\d+(?![\w.])",
}
# The keys of the other metrics with a display name are also ordinary words, such as "order".
NAMED_METRICS = ["order-value"]
JOURNEYS = ["node", "--test", "--test-reporter=spec", "target/console/out/journeys.test.js"]
PAGES_OF_ONE_SHAPE = 3
# The demo's earlier releases have a hundred flags that are alike.
PAST_RELEASE = r"\w+-(?:layout|filters|cache|hints|sorting|images|(?<!legacy-)search|badges|sharing|paging)"
SCENE_ROWS, SCREEN_COLUMNS = 26, 120


def faults(text: str, words: set[str]) -> Iterator[str]:
    """`words` are all that appear whole anywhere, so another word before an ellipsis was cut."""
    for what, pattern in FAULTS.items():
        for found in re.finditer(pattern, text):
            yield f"{what}: {text[max(0, found.start() - 50) : found.end() + 30]!r}"
    for word in re.findall(r"\b([A-Za-z]+)(?:…|\.\.\.)", text):
        if word.lower() not in words:
            yield f"a word cut in half: {word!r}"
    known = reference()
    # A scene's result is a sentence, whose subject is often featureops.
    for command in re.findall(r"(?:['`]|(?<!\nResult): +|run )featureops ([a-z][^\n'`]*)", text):
        if command.split()[0] != "help" and any(unknown_words(command.split()[:2], known)):
            yield f"an unknown command: {command!r}"


def text_of(page: str) -> str:
    """Form fields and code, which hold exact values, are left out."""
    shown = re.sub(r"<(script|style|textarea|pre)\b.*?</\1>|<[^>]*>", " ", page, flags=re.DOTALL)
    return " ".join(html.unescape(shown).split())


def command_texts(client: Client) -> Iterator[tuple[str, str]]:
    def keys(kind: str) -> list[str]:
        listed = json.loads(client.attempt(f"{kind} list -o json").stdout or "{}")
        rows = (
            next((own for own in listed.values() if isinstance(own, list)), []) if isinstance(listed, dict) else listed
        )
        return [str(row.get("name", row.get("id", ""))).rpartition("/")[2] for row in rows[:8]]

    def read(command: list[str]) -> list[tuple[str, str]]:
        ended = [client.attempt(shlex.join(command))]
        if ended[0].returncode == 2:
            ended += [client.attempt(shlex.join([*command, key])) for key in keys(SUBJECTS.get(command[0], command[0]))]
        return [(" ".join(own.args[3:]), own.stdout + own.stderr) for own in ended if own.returncode != 2]

    commands = [name.split()[1:] for name in reference() if re.search(rf" ({READS})$", name)]
    commands += [["ask", text] for text in SENTENCES] + [["design", "goal", "more purchases"]]
    with ThreadPoolExecutor(2) as pool:
        for texts in pool.map(read, commands):
            yield from texts


def console_pages(address: str) -> Iterator[tuple[str, str]]:
    """Follows the console's links, and yields each path with its markup."""
    paths, shapes = ["/console/"], list[str]()
    for path in paths:
        with (
            suppress(urllib.error.HTTPError),
            urllib.request.urlopen(f"http://{address}{path}", timeout=90) as response,
        ):
            if response.headers.get_content_type() != "text/html":
                continue
            page = response.read().decode()
            for link in map(html.unescape, re.findall(r'<a [^>]*href="(/[^"#]*)', page)):
                shape = re.sub(rf"\d+|=[^&]*|{PAST_RELEASE}", "", link)
                if link not in paths and shapes.count(shape) < PAGES_OF_ONE_SHAPE:
                    paths.append(link)
                    shapes.append(shape)
            yield path, page


def check_scenes(tour: str, rules: Rules) -> None:
    scenes = re.split(r"\n(?=.*\n=+\n)", tour.partition("\nThe tour took")[0])[1:]
    assert len(scenes) == 11
    for scene in scenes:
        rows = sum(1 + len(line) // SCREEN_COLUMNS for line in scene.splitlines())
        assert rows <= SCENE_ROWS, f"a scene takes {rows} rows: {scene}"
        assert "\n$ featureops " in scene and "\nResult: " in scene, f"a scene lacks its command or result: {scene}"
        assert not rules.pattern("a term of the method").search(scene), scene


def check_home(text: str) -> None:
    """It has its cards in order, and shows each item once."""
    cards = r"Needs you .* Running .* Gained and prevented .* Plan for .* a month \(.* Recent changes .* By "
    assert re.search(cards, text), text
    assert text.count("the rollout of wallet-pay was undone") == text.count("Incident 1: the rollout") == 1, text
    assert text.count("POST /payments failed") == text.count("Order rate is up") == 1, text


def main() -> None:
    planted = "25 basis points, Unspecified, 0.1234567, a conver…, run 'featureops campaign show'"
    assert len(list(faults(planted, {"conversion"}))) == 5
    rules = Rules(NAMED_METRICS)
    planted = '<p>Regret, A4, environments/x, urgency-b82658</p><details class="method">Qini, --cap</details>'
    assert len(list(rules.faults(planted))) == 5
    address = free_address()
    command = [BINARY, "demo", "--headless", "--assert", "--keep", "--port", address.rpartition(":")[2]]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as demo:
        try:
            tour = ""
            while "Ctrl-C" not in tour and demo.stdout and (line := demo.stdout.readline()):
                tour += line
            print(tour)
            assert "Ctrl-C" in tour, "the demo failed"
            commands, pages = dict(command_texts(Client(address))), dict(console_pages(address))
            # Last, because they change the shop.
            journeys = subprocess.run(JOURNEYS, env=RUN_VARIABLES | {"DEMO_URL": f"http://{address}"}, check=False)
        finally:
            demo.terminate()
    print(f"read {len(commands)} outputs of commands and {len(pages)} pages")
    assert len(commands) > 100 and len(pages) > 50
    check_scenes(tour, rules)
    check_home(text_of(pages["/console/"]))
    texts = {"demo": tour} | commands | {path: text_of(page) for path, page in pages.items()}
    words = {word.lower() for text in texts.values() for word in re.findall(r"\b[A-Za-z]+\b(?!…|\.\.\.)", text)}

    found = [f"{source}: {fault}" for source, text in texts.items() for fault in faults(text, words)]
    # Incoming events go by their own names, and a page knows only its own environment's metrics.
    without_metrics = Rules([])
    for path, page in pages.items():
        shows_keys = path.startswith("/console/connect") or "env=staging" in path
        found += [f"{path}: {fault}" for fault in (without_metrics if shows_keys else rules).faults(page)]
    if journeys.returncode:
        found.append("a journey failed; see above")
    sys.exit("\n".join(found) or None)


if __name__ == "__main__":
    main()
