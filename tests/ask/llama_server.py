"""Checks the chat and embedding protocols against a real llama-server: llama_server.py MODEL.gguf

The model is too small to answer well, so this asserts that replies match the schema and are validated, not that they are right.
"""

import os
import subprocess
import sys

from node import PARENT, is_up, running, serve, wait_for
from node_process import free_port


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
        wait_for("llama-server", lambda: is_up(f"{url}/health"), 300)
        variables = {**os.environ, "MODEL_URL": url, "PYTHONPATH": "tests/ask:tests/e2e"}
        subprocess.run([sys.executable, "-B", "-m", "unittest", "test_prompts"], check=True, env=variables)

    with running(*llama), serve(*settings, "llm.model=test") as node:
        wait_for("llama-server", lambda: is_up(f"{url}/health"), 300)
        node.ask("create a flag called dark-mode")
        before = node.flags()
        for text in ["bestow dark mode on 10% of users", "nuke dark mode from orbit", "should we kill dark mode?"]:
            response = node.call("AskService/Ask", parent=PARENT, text=text)
            print(text, "=>", response["intent"], response["notes"])
            note = response["notes"][0]
            assert response["source"] == "model" or ("was rejected" in note and "schema" not in note), response
            assert not (text.endswith("?") and "plan" in response), response
        assert node.flags() == before

    with running(*llama, "--embeddings", "--pooling", "mean"), serve(*settings, "llm.embedding_model=test") as node:
        wait_for("llama-server", lambda: is_up(f"{url}/health"), 300)
        effects = [{"metric": "purchase", "variant": "b", "lift": 0.02, "standardError": 0.01}]
        entries = [
            {"id": topic, "description": f"A simpler {topic} page", "effects": effects}
            for topic in ("checkout", "search")
        ]
        imported = node.call("MemoryService/ImportMemory", name=f"{PARENT}/memory-imports/old", entries=entries)
        assert imported.get("experiments") == 2, imported
        found = node.call("MemoryService/SearchMemory", parent=PARENT, query="checkout")
        assert found["usedEmbeddings"] and found["matches"], found


if __name__ == "__main__":
    main(sys.argv[1])
