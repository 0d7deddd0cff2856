"""Runs the Go part of the gRPC guide as written, but for the address and user. `.ci/checks/go-guide` runs it."""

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
        for user, server in (("near", cluster.nodes[1]), ("far", start_relay(cluster))):
            code = program.replace("127.0.0.1:7400", server.address).replace("user-1", user)
            (self.project / "main.go").write_text(code)
            printed = self.shell(run).splitlines()[0]
            self.assertEqual(printed, str(evaluate_flag(server, "checkout", user, self.token)["value"]).lower())
        self.assertEqual(self.shell("go vet . && gofmt -d main.go"), "")

        def purchases() -> float:
            arms = cluster.read("experiment status checkout-test")["arms"]
            return float(sum(arm["metrics"][0].get("total", 0) for arm in arms))

        wait_for("both purchases", lambda: purchases() == 2)
        listed = cluster.read("token apps")["applications"]
        self.assertIn(("shop", "grpc-go"), [(row.get("name"), row["sdk"]) for row in listed])
