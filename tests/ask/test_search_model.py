"""One command makes every node fetch the model for search by meaning. `.ci/long embeddings` uses the real hub."""

import threading
import unittest
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

# It clears the variables that name the binary, so it comes second.
from ask.calls import PARENT, answer_to, serve
from harness import Cluster, wait_for


class SearchModel(unittest.TestCase):
    def test_a_failure_after_a_redirect_names_the_host_that_failed(self):
        class Hub(BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response_only(403 if self.path == "/large" else 302)
                self.send_header("location", f"http://localhost:{hub.server_port}/large")
                self.end_headers()

        hub = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Hub))
        threading.Thread(target=hub.serve_forever, daemon=True).start()
        self.addCleanup(hub.shutdown)

        node = self.enterContext(serve())
        failed = node.read(f"memory search-by-meaning on --hub http://127.0.0.1:{hub.server_port}", code=1)
        self.assertRegex(failed["error"], "localhost: .*403")

    def test_every_node_asks_the_hub_only_after_the_command_and_reports_a_damaged_file(self):
        asked = []

        class Hub(BaseHTTPRequestHandler):
            def do_GET(self):
                asked.append(self.path)
                self.send_response_only(200)
                self.end_headers()
                self.wfile.write(b"not the model")

        hub = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Hub))
        threading.Thread(target=hub.serve_forever, daemon=True).start()
        self.addCleanup(hub.shutdown)

        cluster = Cluster(self.enterContext(ExitStack()), size=2)
        nodes = list(cluster.nodes.values())
        entries = [{"id": "a", "description": "Larger photos", "effects": [{"lift": 0.1, "standardError": 0.02}]}]
        answer_to(nodes[0], "MemoryService/ImportMemory", name=f"{PARENT}/memory-imports/old", entries=entries)

        def notes(node):
            found = answer_to(node, "MemoryService/SearchMemory", parent=PARENT, query="photos")
            return str(found.get("notes", []) + found.get("hints", []))

        self.assertIn("memory search-by-meaning on", notes(nodes[0]))
        self.assertEqual(nodes[0].read("memory search-by-meaning")["state"], "OFF")

        turn_on = f"memory search-by-meaning on --hub http://127.0.0.1:{hub.server_port}"
        self.assertIn("SHA-256", nodes[0].read(turn_on, code=1)["error"])
        wait_for("the other node's download", lambda: "SHA-256" in notes(nodes[1]))
        self.assertEqual(asked, ["/sentence-transformers/all-MiniLM-L6-v2/resolve/main/vocab.txt"] * 2)
        self.assertEqual(len(nodes[1].read("memory search photos")["matches"]), 1)

        self.assertEqual(nodes[1].read("memory search-by-meaning off")["state"], "OFF")
        nodes[0].read("memory search-by-meaning on --hub https://user:password@hub.example", code=8)
