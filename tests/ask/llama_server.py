"""Checks the chat and embedding protocols against a real llama-server: python -m ask.llama_server MODEL.gguf

The model is too small to answer well, so this asserts that replies match the schema and are validated,
not that they are right.
"""

import subprocess
import sys

from ask.calls import PARENT, answer_to, ask, is_up, list_flags, running, serve
from harness import RUN_VARIABLES, free_port, wait_for


def main(model: str) -> None:
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    options = f"--host 127.0.0.1 --port {port} -np 1 --cache-ram 0 --offline --no-ui --log-disable --temp 0"
    # conda-forge's build has no AVX, which makes flash attention and a cache of half-precision numbers slow.
    options += " -c 4096 -fa off -ctk f32 -ctv f32 -t 1"
    # Without penalties, the small model repeats itself inside a string or a list until it runs out of tokens.
    options += " --repeat-penalty 1.3 --repeat-last-n 256 --dry-multiplier 1"
    llama = ["llama-server", "-m", model, *options.split()]
    settings = [f"llm.endpoint={url}", "llm.timeout_seconds=280", "limits.request_timeout_seconds=300"]

    with running(*llama):
        wait_for("llama-server", lambda: is_up(f"{url}/health"), seconds=300, ignoring=(OSError,))
        variables = RUN_VARIABLES | {"MODEL_URL": url}
        subprocess.run([sys.executable, "-B", "-m", "unittest", "ask.test_prompts"], check=True, env=variables)

    with running(*llama), serve(*settings, "llm.model=test") as node:
        wait_for("llama-server", lambda: is_up(f"{url}/health"), seconds=300, ignoring=(OSError,))
        ask(node, "create a flag called dark-mode")
        before = list_flags(node)
        for text in ["bestow dark mode on 10% of users", "nuke dark mode from orbit", "should we kill dark mode?"]:
            response = answer_to(node, "AskService/Ask", parent=PARENT, text=text)
            print(text, "=>", response["intent"], response["notes"])
            note = response["notes"][0]
            assert response["source"] == "model" or ("was rejected" in note and "schema" not in note), response
            assert not (text.endswith("?") and "plan" in response), response
        assert list_flags(node) == before

    with running(*llama, "--embeddings", "--pooling", "mean"), serve(*settings, "llm.embedding_model=test") as node:
        wait_for("llama-server", lambda: is_up(f"{url}/health"), seconds=300, ignoring=(OSError,))
        effects = [{"metric": "purchase", "variant": "b", "lift": 0.02, "standardError": 0.01}]
        entries = [
            {"id": topic, "description": f"A simpler {topic} page", "effects": effects}
            for topic in ("checkout", "search")
        ]
        imported = answer_to(node, "MemoryService/ImportMemory", name=f"{PARENT}/memory-imports/old", entries=entries)
        assert imported.get("experiments") == 2, imported
        found = answer_to(node, "MemoryService/SearchMemory", parent=PARENT, query="checkout")
        assert found["usedEmbeddings"] and found["matches"], found


if __name__ == "__main__":
    main(sys.argv[1])
