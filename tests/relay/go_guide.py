"""Runs the Go part of the gRPC guide as written, except for the address. `.ci/checks/go-guide` installs its tools."""

import os
import re
import subprocess
import unittest
import zipfile
from pathlib import Path

from harness import ROOT, wait_for
from relay.deployment import empty_cluster, evaluate_flag, start_cluster, start_relay

DEBIAN_SOURCES = Path("/usr/share/gocode/src")
MODULES = (
    "github.com/golang/protobuf",
    "golang.org/x/net",
    "golang.org/x/sys",
    "golang.org/x/text",
    "google.golang.org/genproto",
    "google.golang.org/grpc",
    "google.golang.org/protobuf",
)
VERSION = "v1.0.0"


def publish(module: str, proxy: Path) -> None:
    """Puts Debian's sources of a module into a folder that Go can use as its module proxy."""
    folder = proxy / module / "@v"
    folder.mkdir(parents=True)
    definition = f"module {module}\n\ngo 1.19\n"
    (folder / "list").write_text(f"{VERSION}\n")
    (folder / f"{VERSION}.info").write_text(f'{{"Version": "{VERSION}"}}')
    (folder / f"{VERSION}.mod").write_text(definition)

    sources = DEBIAN_SOURCES / module
    with zipfile.ZipFile(folder / f"{VERSION}.zip", "w") as archive:
        archive.writestr(f"{module}@{VERSION}/go.mod", definition)
        for file in sources.rglob("*"):
            if file.suffix in (".go", ".s") and not file.name.endswith("_test.go"):
                archive.write(file, f"{module}@{VERSION}/{file.relative_to(sources)}")


class GoGuide(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = self.enterContext(empty_cluster())
        start_cluster(self.cluster)
        self.token = self.cluster.create_token("shop", "--role evaluate --role track --in production")
        self.project = self.cluster.folder / "shop"
        self.project.mkdir()
        (self.project / "proto").symlink_to(ROOT / "proto")
        for module in MODULES:
            publish(module, self.cluster.folder / "proxy")

    def shell(self, script: str) -> str:
        variables = {
            "TOKEN": self.token,
            "GOPROXY": (self.cluster.folder / "proxy").as_uri(),
            "GOSUMDB": "off",
            "GOMODCACHE": str(self.cluster.folder / "modules"),
            "GOFLAGS": "-modcacherw -trimpath",
        }
        return subprocess.check_output(["bash", "-ec", script], cwd=self.project, env=os.environ | variables, text=True)

    def test_the_program_evaluates_and_tracks_directly_and_through_a_relay(self) -> None:
        cluster = self.cluster
        cluster.run("flag create checkout")
        cluster.run("experiment run checkout --metric purchase")
        section = (ROOT / "docs/guides/grpc.md").read_text().split("\n## Go\n")[1].split("\n## ")[0]
        generate, program, run = re.findall(r"(?ms)^```\w+\n(.*?)^```", section)

        self.shell(generate)
        for server in (cluster.nodes[1], start_relay(cluster)):
            (self.project / "main.go").write_text(program.replace("127.0.0.1:7400", server.address))
            printed = self.shell(run)
            value = evaluate_flag(server, "checkout", "user-1", self.token)["value"]
            self.assertEqual(printed, f"{str(value).lower()}\n")
        self.assertEqual(self.shell("go vet . && gofmt -d main.go"), "")

        def purchases() -> int:
            return sum(int(event.get("received", 0)) for event in cluster.read("event list").get("events", []))

        wait_for("both purchases", lambda: purchases() == 2)
        listed = cluster.read("token apps")["applications"]
        self.assertIn(("shop", "grpc-go"), [(row.get("name"), row["sdk"]) for row in listed])
