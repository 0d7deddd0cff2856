"""Answers questions with the prompt and model settings of a flag, and tracks quality, cost and latency.

Usage: python3 prompts.py [--users N] [--model-url URL] [--server URL]
The model's address is that of any server with OpenAI's chat API, such as llama-server.
"""

import argparse
import json
import string
import time
import urllib.request
import uuid
from typing import Any

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.track import TrackingEventDetails

# Used while featureops cannot be reached.
FALLBACK = {"model": "small", "prompt": "$question", "maxTokens": 24, "centsPerThousandTokens": 1}
QUESTIONS = [
    ("What is the capital of France?", "paris"),
    ("What color is a ripe banana?", "yellow"),
    ("Which planet do we live on?", "earth"),
]


def complete(url: str, settings: dict[str, Any], question: str) -> tuple[str, int]:
    """The model's answer, and the tokens that it took."""
    # A template fills in only its own placeholders, so a question that contains one stays text.
    prompt = string.Template(settings["prompt"]).safe_substitute(question=question)
    body = {
        "model": settings["model"],
        "messages": [{"role": "user", "content": prompt}],
        "max_tokens": int(settings["maxTokens"]),
    }
    request = urllib.request.Request(
        f"{url}/v1/chat/completions", json.dumps(body).encode(), {"content-type": "application/json"}
    )
    with urllib.request.urlopen(request, timeout=120) as response:
        reply = json.load(response)
    return reply["choices"][0]["message"]["content"], reply["usage"]["total_tokens"]


def answer(url: str, user: EvaluationContext, question: str, expected: str) -> None:
    client = api.get_client()
    settings: Any = client.get_object_value("assistant", FALLBACK, user)
    began = time.monotonic()
    text, tokens = complete(url, settings, question)
    client.track("latency", user, TrackingEventDetails(time.monotonic() - began))
    client.track("cost", user, TrackingEventDetails(tokens * settings["centsPerThousandTokens"] / 1_000))
    # In your application, this is a thumbs-up or a solved ticket.
    if expected in text.lower():
        client.track("helpful", user)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, default=30)
    parser.add_argument("--model-url", default="http://127.0.0.1:8080")
    parser.add_argument("--server", default="http://127.0.0.1:7400")
    options = parser.parse_args()
    api.set_provider_and_wait(FeatureOpsProvider(options.server))
    try:
        for number in range(options.users):
            answer(options.model_url, EvaluationContext(str(uuid.uuid4())), *QUESTIONS[number % len(QUESTIONS)])
    finally:
        api.shutdown()


if __name__ == "__main__":
    main()
