"""A provider says who it is, names the cause of a failure, and claims no values that it lacks."""

import os
import ssl
import subprocess
import tempfile
import tomllib
from pathlib import Path
from unittest.mock import patch

from featureops.identity import identity
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.exception import ProviderNotReadyError

from harness import ROOT, free_port, wait_for
from sdk.python.gateway import Gateway
from sdk.python.node_test import NodeTest, serve

VERSION = tomllib.loads((ROOT / "nodes/sdk/python/pyproject.toml").read_text())["project"]["version"]


class Causes(NodeTest):
    def behind_tls(self) -> tuple[str, Path]:
        """The URL of a gateway with a certificate that signs itself, and that certificate."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        create = "openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -out cert.pem -subj /CN=gateway"
        names = "-addext subjectAltName=IP:127.0.0.1"
        subprocess.run(f"{create} {names}".split(), cwd=folder, check=True, capture_output=True)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")
        gateway = Gateway(self.url)
        gateway.socket = tls.wrap_socket(gateway.socket, server_side=True)
        self.addCleanup(gateway.start().stop)
        return gateway.url.replace("http", "https"), folder / "cert.pem"

    def first_warning(self, url: str) -> str:
        with self.assertLogs("featureops") as logs:
            self.connect(url)
            wait_for("a warning", lambda: logs.output, pause=0.02)
        api.shutdown()
        return logs.output[0]

    def test_an_untrusted_certificate_is_named_with_its_fix(self) -> None:
        url, certificate = self.behind_tls()
        cause = "certificate is not trusted: self.signed.*REQUESTS_CA_BUNDLE"
        self.assertRegex(self.first_warning(url), f"{cause}.*serving fallback values$")
        with self.assertRaisesRegex(ProviderNotReadyError, cause):
            self.connect(url, in_process=True, timeout=2)
        api.shutdown()

        self.node.read("flag set trusted --type string --variant a=a --default a")
        with patch.dict(os.environ, REQUESTS_CA_BUNDLE=str(certificate)):
            self.assertEqual(serve(self.connect(url, in_process=True)[1], "trusted", ["ada"]), {"ada": "a"})
            api.shutdown()

    def test_last_known_values_are_claimed_only_once_there_are_some(self) -> None:
        warning = self.first_warning(f"http://127.0.0.1:{free_port()}")
        self.assertRegex(warning, "Connection refused.*serving fallback values$")

        self.node.read("flag set known --type string --variant a=a --default a")
        gateway = self.gateway()
        client = self.connect(gateway.url, fetches_rules=False)[1]
        serve(client, "known", ["ada"])
        gateway.set_mode("sign-in")
        with self.assertLogs("featureops") as logs:
            self.assertEqual(serve(client, "known", ["ada"]), {"ada": "a"})
        self.assertRegex(logs.output[0], "HTTP 200, from a gateway.*serving last known values$")
        gateway.set_mode("pass")

    def test_a_gateways_refusal_does_not_fail_the_start(self) -> None:
        gateway = self.gateway()
        gateway.set_mode("401")
        self.assertRegex(self.first_warning(gateway.url), "no node answers.*HTTP 401 Unauthorized, from a gateway")

    def test_every_request_names_the_application(self) -> None:
        flag = self.experiment("named")
        for in_process, mode in ((False, "remote"), (True, "in-process")):
            gateway = self.gateway()
            provider, client = self.connect(gateway.url, in_process=in_process, app_name=" café api\n")
            serve(client, flag, ["ada"])
            provider.bootstrap(EvaluationContext("ada"))
            client.track("orders", EvaluationContext("ada"))
            self.assertTrue(provider.flush(60))
            wait_for("the rules", provider._held)
            api.shutdown()
            self.assertGreaterEqual(len({request.path for request in gateway.requests}), 4)
            sent = {request.headers.get("x-user-agent") for request in gateway.requests}
            self.assertEqual(sent, {f"featureops-python/{VERSION} mode/{mode} app/caf%C3%A9%20api"})

        names = {
            None: "from%2Fenvironment",
            " ": "from%2Fenvironment",
            "\ud83d\r\nx": "%3F%0D%0Ax",
            "é" * 99: "%C3%A9" * 64,
        }
        with patch.dict(os.environ, OTEL_SERVICE_NAME="from/environment"):
            for name, written in names.items():
                self.assertEqual(identity(name, is_in_process=False).split(" ")[2:], [f"app/{written}"])
        self.assertEqual(identity(None, is_in_process=False), f"featureops-python/{VERSION} mode/remote")
