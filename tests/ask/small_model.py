"""Scores ten model-labelled sentences with a real model behind the parser: small_model.py MODEL.gguf

Ollama serves it, because its build of llama.cpp uses AVX2. On one core, a sentence still takes about five minutes.
"""

import subprocess
import sys
import tempfile
import time
from pathlib import Path

from node import PARENT, is_up, running, serve, wait_for
from node_process import free_port

# Each sentence, the kind of response that is right, and the parts of its text or plan.
SENTENCES = [
    ("Schalte dark-mode für alle ein", "PLAN", ["dark-mode", "+ default: on"]),
    ("Désactive wishlist pour tout le monde", "PLAN", ["wishlist", "100% on -> 100% off"]),
    ("bestow dark mode on 10% of users", "PLAN", ["dark-mode", "always -> sticky on=10%"]),
    ("Activa dark-mode para los usuarios de España", "PLAN", ["dark-mode", '"ES" -> on']),
    ("wishlist is melting the database, yank it", "PLAN", ["wishlist", "100% on -> 100% off"]),
    ("Schalte dark-mode in staging ein", "PLAN", ["environments/staging/flags/dark-mode", "+ default: on"]),
    ("Wer sieht wishlist?", "ANSWER", ["wishlist", "100% on"]),
    ("Quelles équipes avons-nous ?", "ANSWER", ["billing"]),
    ("¿Qué entornos existen?", "ANSWER", ["staging", "production"]),
    ("do the usual for the important folks", "CLARIFICATION", []),
]


def main(model: Path, home: str) -> None:
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    settings = [f"llm.endpoint={url}", "llm.timeout_seconds=580", "limits.request_timeout_seconds=600"]
    right = wrong_plans = 0
    ollama = ["env", f"HOME={home}", f"OLLAMA_HOST={url}", "OLLAMA_NO_CLOUD=1", "ollama"]
    definition = Path(home, "Modelfile")
    definition.write_text(f"FROM {model}\nPARAMETER temperature 0\nPARAMETER seed 1\nPARAMETER num_thread 1\n")
    with running(*ollama, "serve"), serve(*settings, "llm.provider=ollama", "llm.model=test") as node:
        wait_for("Ollama", lambda: is_up(url))
        subprocess.run([*ollama, "create", "test", "-f", definition], check=True)
        for line in ("environment set staging", "team set billing", "flag create dark-mode", "flag create wishlist"):
            node.run(line)
        node.run("flag on wishlist")
        before = node.flags()
        for text, kind, parts in SENTENCES:
            started = time.monotonic()
            response = node.call("AskService/Ask", parent=PARENT, text=text)
            is_right = response["kind"] == kind and all(part in str(response) for part in parts)
            right += is_right
            wrong_plans += "plan" in response and not is_right
            print(f"{'right' if is_right else 'missed'} in {time.monotonic() - started:.0f} s: {text}")
            print(f"  {response['source']}: {response['text']} {response['notes']}", flush=True)
            assert not (kind == "ANSWER" and "plan" in response), response
        subprocess.run([*ollama, "stop", "test"], check=True)
        assert node.flags() == before
    print(f"{right} of {len(SENTENCES)} were right, and {wrong_plans} got a wrong plan")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(Path(sys.argv[1]).resolve(), folder)
