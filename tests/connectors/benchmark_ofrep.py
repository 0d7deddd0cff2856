"""Measures a node's processor time per OFREP request, against nginx returning a constant body. Needs wrk and nginx.

FEATUREOPS_BIN=target/release/featureops PYTHONPATH=tests python3 -m connectors.benchmark_ofrep
"""

import argparse
import json
import os
import re
import statistics
from pathlib import Path

from connectors.servers import Sandbox, eventually, execute, http, start_experiment, start_node
from harness import Node, free_port

FLAGS = 300
USERS = 100_000
SCRIPT = """
local requests, count = {}, 0
function init()
  for user = 1, %d do
    local body = '{"context":{"targetingKey":"user-' .. user .. '","country":"DE","plan":"pro"}}'
    requests[user] = wrk.format("POST", nil, {["content-type"] = "application/json"}, body)
  end
end
function request()
  count = count + 1
  return requests[count %% #requests + 1]
end
"""
NGINX = """
daemon off; master_process off; pid nginx.pid; events {}
http { access_log off; keepalive_requests 100000000; default_type application/json;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  server { listen 127.0.0.1:%d; return 200 '%s'; } }
"""
# A third each: no rules, a targeting rule, and a percentage rollout.
BOOLEAN = "--type boolean --variant on=true --variant off=false --default off"
RULES = [
    "",
    """--rule 'plan = "pro" -> on'""",
    "--rule 'always -> split on=25%,off=75%'",
]


def processor_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(sandbox: Sandbox, pid: int, url: str, seconds: int) -> float:
    """Microseconds of the whole process per request."""
    before = processor_seconds(pid)
    report = execute(
        "wrk",
        "-t1",
        "-c64",
        f"-d{seconds}",
        "--timeout=20",
        "-s",
        str(sandbox.folder / "post.lua"),
        url,
    )
    assert "Non-2xx" not in report and "Socket errors" not in report, report
    return (processor_seconds(pid) - before) * 1e6 / int(re.findall(r"(\d+) requests in", report)[0])


def start(sandbox: Sandbox) -> Node:
    (sandbox.folder / "post.lua").write_text(SCRIPT % USERS)
    node = start_node(sandbox, {})
    start_experiment(node)
    for number in range(FLAGS - 1):
        node.run(f"flag set flag-{number} {BOOLEAN} {RULES[number % len(RULES)]}")
    return node


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    with Sandbox() as sandbox:
        node, port = start(sandbox), free_port()
        path, context = "ofrep/v1/evaluate/flags", {"targetingKey": "user-1"}
        assert len(node.fetch(f"/{path}", {"context": context})["flags"]) == FLAGS
        answer = json.dumps(node.fetch(f"/{path}/checkout", {"context": context}))
        (sandbox.folder / "nginx.conf").write_text(NGINX % (port, answer))
        nginx = sandbox.spawn("nginx", "-p", str(sandbox.folder), "-e", "stderr", "-c", "nginx.conf")
        eventually(lambda: bool(http(f"http://127.0.0.1:{port}/")))
        targets = [
            (nginx.pid, f"http://127.0.0.1:{port}/{path}/checkout"),
            (node.process.pid, f"http://{node.address}/{path}/checkout"),
            (node.process.pid, f"http://{node.address}/{path}/flag-2"),
            (node.process.pid, f"http://{node.address}/{path}"),
        ]
        rounds = [[measure(sandbox, *target, arguments.seconds) for target in targets] for _ in range(arguments.rounds)]
    constant, one, share, every = map(statistics.median, zip(*rounds, strict=True))
    print(f"one flag: {one:.1f} us, nginx {constant:.1f} us: {one / constant:.1f}x (target: 2x)")
    print(f"one flag without an experiment: {share:.1f} us: {share / constant:.1f}x")
    print(f"{FLAGS} flags: {every:.1f} us: {every / one:.1f}x one flag (target: 6x)")


if __name__ == "__main__":
    main()
