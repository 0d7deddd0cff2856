"""Scores the labelled sentences with a real model, which Ollama serves.

Usage: python -m ask.real_model MODEL.gguf CACHE_FOLDER

Replies are kept in the cache folder by their prompt, so a second run asks the model only what has changed.
"""

import argparse
import hashlib
import json
import re
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ask import sentences
from ask.calls import http_server, is_up, running, serve
from harness import free_port, wait_for

MIN_RIGHT = 22 / 30
TIMES = re.compile(r"\d{4}-\d\d-\d\d[T ][\d:.]+Z")
# SmolLM3 reasons at length unless its template turns that off.
TEMPLATE = """<|im_start|>system
## Metadata

Reasoning Mode: /no_think

## Custom Instructions

{{ .System }}<|im_end|>
{{ range .Messages }}{{ if ne .Role "system" }}<|im_start|>{{ .Role }}
{{ .Content }}<|im_end|>
{{ end }}{{ end }}<|im_start|>assistant
<think>

</think>
"""


@contextmanager
def ollama(model: Path, threads: int) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as home:
        url = f"http://127.0.0.1:{free_port()}"
        command = ["env", f"HOME={home}", f"OLLAMA_HOST={url}", "OLLAMA_NO_CLOUD=1", "OLLAMA_KEEP_ALIVE=-1", "ollama"]
        parameters = ["temperature 0", "seed 1", f"num_thread {threads}", "stop <|im_end|>"]
        lines = [f"FROM {model}", f'TEMPLATE """{TEMPLATE}"""', *(f"PARAMETER {each}" for each in parameters)]
        Path(home, "Modelfile").write_text("\n".join(lines))

        with running(*command, "serve"):
            wait_for("Ollama", lambda: is_up(url), ignoring=(OSError,))
            subprocess.run([*command, "create", "test", "-f", Path(home, "Modelfile")], check=True)
            try:
                yield url
            finally:
                subprocess.run([*command, "stop", "test"], check=False)


class Recorder:
    """Stands between the node and the model."""

    def __init__(self, url: str, cache: Path) -> None:
        self.url = url
        self.cache = cache
        self.calls: list[Any] = []

    def respond(self, path: str, body: str) -> tuple[int, str]:
        stored = self.cache / hashlib.sha256(TIMES.sub("", body).encode()).hexdigest()
        if not stored.exists():
            started = time.monotonic()
            request = urllib.request.Request(self.url + path, body.encode(), {"content-type": "application/json"})
            with urllib.request.urlopen(request, timeout=1_800) as response:
                reply = json.load(response)["choices"][0]["message"]["content"]
            stored.write_text(json.dumps({"reply": reply, "seconds": time.monotonic() - started}))

        self.calls.append(json.loads(stored.read_text()))
        return sentences.completion(self.calls[-1]["reply"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", type=Path)
    parser.add_argument("cache", type=Path)
    parser.add_argument("--sentences", type=Path, default=sentences.FOLDER / "sentences.jsonl")
    parser.add_argument("--record", type=Path, help="write the replies to this file, for test_recorded.py")
    parser.add_argument("--threads", type=int, default=1)
    arguments = parser.parse_args()
    arguments.cache.mkdir(parents=True, exist_ok=True)

    labelled = sentences.read(arguments.sentences)
    verdicts: Counter[str] = Counter()
    seconds = []
    recording = {}

    with ollama(arguments.model.resolve(), arguments.threads) as url:
        recorder = Recorder(url, arguments.cache)
        settings = [
            "llm.provider=ollama",
            "llm.model=test",
            "llm.timeout_seconds=600",
            "limits.request_timeout_seconds=600",
        ]

        with http_server(recorder.respond) as endpoint, serve(f"llm.endpoint={endpoint}", *settings) as node:
            sentences.open_shop(node)

            # On a slow machine, the first request can outlast the longest timeout.
            # The server then has the prompt's start cached.
            sentences.ask(node, labelled[0]["text"])

            for sentence in labelled:
                recorder.calls.clear()
                response = sentences.ask(node, sentence["text"])
                assert recorder.calls, f"the model was not asked: {response}"

                verdict = sentences.judge(sentence, response)
                verdicts[verdict] += 1
                seconds.append(sum(call["seconds"] for call in recorder.calls))
                recording[sentence["text"]] = [call["reply"] for call in recorder.calls]

                print(f"{verdict} in {seconds[-1]:.0f} s: {sentence['text']}", flush=True)
                if verdict != "right":
                    print(f"  {recording[sentence['text']]}\n  {response['text']} {response.get('notes')}", flush=True)

    if arguments.record:
        arguments.record.write_text(json.dumps(recording, ensure_ascii=False, indent=1) + "\n", encoding="utf-8")

    print(
        f"{dict(verdicts)}; a median of {statistics.median(seconds):.0f} s a sentence, "
        f"and {seconds[0]:.0f} s for the first"
    )
    assert verdicts["right"] >= MIN_RIGHT * len(labelled) and not verdicts["wrong change"]


if __name__ == "__main__":
    main()
