"""What fails a provider's start, and how it starts and serves while no server answers."""

import json
import os
import stat
import tempfile
import time
from pathlib import Path
from typing import Any
from unittest.mock import patch

from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent
from openfeature.exception import ErrorCode, ProviderNotReadyError

from harness import wait_for_value
from sdk.python.node_test import NodeTest, serve

VARIANTS = "--type string --variant new=new --variant old=old --default old --safe old"
NORWAY = f"""{VARIANTS} --rule 'country = "NO" -> new'"""


def for_norway(flag: str, user: str = "kari") -> str:
    return api.get_client().get_string_value(flag, "fallback", EvaluationContext(user, {"country": "NO"}))


class Start(NodeTest):
    def setUp(self) -> None:
        self.file = Path(self.enterContext(tempfile.TemporaryDirectory()), "rules.json")

    def expect_failed_start(self, pattern: str, url: str = "", **options: Any) -> None:
        api.shutdown()
        self.assertRaisesRegex(ProviderNotReadyError, pattern, api.set_provider_and_wait, self.provider(url, **options))
        self.expect_status("ERROR")

    def test_a_refused_token_fails_the_start_with_an_error_code(self) -> None:
        self.node.read("environment set elsewhere")
        limited = self.node.read("token create limited --role evaluate --role track --in elsewhere")["secret"]
        for in_process in (False, True):
            self.expect_failed_start("401.*token", token="fo_mistyped", in_process=in_process)
            self.expect_failed_start("not cover", token=limited, environment="production", in_process=in_process)
        api.shutdown()
        codes: list[ErrorCode | None] = []
        api.add_handler(ProviderEvent.PROVIDER_ERROR, lambda details: codes.append(details.error_code))
        api.set_provider(self.provider(token="fo_mistyped"))
        wait_for_value(lambda: codes, [ErrorCode.PROVIDER_NOT_READY])

    def test_a_netrc_file_does_not_replace_the_token(self) -> None:
        self.node.read(f"flag set beside-netrc {NORWAY}")
        netrc = self.file.with_name("netrc")
        netrc.write_text("default login builder password for-packages\n")
        self.enterContext(patch.dict(os.environ, NETRC=str(netrc)))
        for in_process in (False, True):
            self.connect(in_process=in_process)
            self.assertEqual(for_norway("beside-netrc"), "new")

    def test_another_provider_cannot_evaluate_in_its_place(self) -> None:
        self.assertRaisesRegex(TypeError, "unexpected keyword argument 'local'", self.provider, local=object())

    def test_an_unknown_environment_fails_the_start_until_it_exists(self) -> None:
        for name, in_process in (("qa-remote", False), ("qa-local", True)):
            self.expect_failed_start(name, environment=name, in_process=in_process)
            self.assertEqual(for_norway("later"), "fallback")
            self.assertEqual(api.get_client().get_provider_status().value, "ERROR")
            self.node.read(f"environment set {name}")
            self.node.read(f"--environment {name} flag set later {NORWAY}")
            self.expect_status("READY")
            wait_for_value(lambda: for_norway("later"), "new")

    def test_a_token_that_may_only_track_still_starts_and_sends(self) -> None:
        flag = self.experiment("till")
        served = serve(self.connect()[1], flag, ["ada", "ben"])
        provider, client = self.connect(token=self.node.read("token create till --role track")["secret"])
        for user in served:
            client.track("orders", EvaluationContext(user))
        self.assertTrue(provider.flush(60))
        self.expect_counts(flag, served)

    def test_a_remote_provider_starts_stale_if_no_server_answers(self) -> None:
        node, began = self.relay("hung"), time.monotonic()
        self.connect(node.url, timeout=60)
        self.assertLess(time.monotonic() - began, 30)
        wait_for_value(lambda: self.events, ["READY", "STALE"])
        node.mode = "down"
        self.expect_status("ERROR")
        node.mode = "up"
        self.expect_status("READY")

    def test_an_evaluation_right_after_set_provider_waits_for_the_check(self) -> None:
        self.node.read(f"flag set prompt {NORWAY}")
        for _ in range(10):
            api.set_provider(self.provider())
            self.assertEqual(for_norway("prompt"), "new")

    def test_saved_rules_serve_a_start_during_an_outage(self) -> None:
        self.node.read(f"flag set saved {NORWAY}")
        for in_process in (False, True):
            flag, node = self.experiment(f"saved-{in_process}".lower()), self.relay()
            self.file.unlink(missing_ok=True)
            self.connect(node.url, in_process=in_process, rules_file=self.file)
            wait_for_value(self.file.exists, True)
            self.assertEqual(stat.S_IMODE(self.file.stat().st_mode), 0o600)
            api.shutdown()
            node.mode = "down"
            _, client = self.connect(node.url, in_process=in_process, rules_file=str(self.file))
            wait_for_value(lambda: self.events[:2], ["READY", "STALE"])
            self.assertEqual(for_norway("saved"), "new")
            served = serve(client, flag, [f"{flag}-{number}" for number in range(20)])
            node.mode = "up"
            self.expect_status("READY")
            self.expect_counts(flag, served, orders_each=0)
            self.assertEqual(serve(client, flag, served), served)
        down = self.relay("down").url
        self.expect_failed_start("cannot load", down, in_process=True, rules_file=self.file, environment="b", timeout=1)
        self.expect_failed_start("401", in_process=True, rules_file=self.file, token="fo_mistyped")

    def test_a_broken_file_is_logged_and_replaced(self) -> None:
        self.node.read(f"flag set mended {NORWAY}")
        for content in ("", "{", "[]", "7", '{"flags": {"a": 1}}', '{"format": "featureops-rules-1"}'):
            self.file.write_text(content)
            with self.assertLogs("featureops") as logs:
                self.connect(in_process=True, rules_file=self.file)
            self.assertIn("ignoring the rules", logs.output[0])
            self.assertEqual(for_norway("mended"), "new")
            # A broken export is somebody's own file.
            self.assertEqual("mended" in self.file.read_text(), "flags" not in content, content)
        self.connect(in_process=True, rules_file=self.file / "no" / "folder")
        self.assertEqual(for_norway("mended"), "new")

    def test_an_export_serves_what_it_can_and_is_never_replaced(self) -> None:
        self.node.read(f"flag set exported {NORWAY}")
        self.experiment("hashed")
        export, node = json.dumps(self.node.read("flag export --yes")), self.relay("down")
        self.file.write_text(export)
        self.node.read("trip exported --reason test")
        self.connect(node.url, in_process=True, rules_file=self.file)
        self.assertEqual([for_norway("exported"), for_norway("hashed")], ["new", "fallback"])
        node.mode = "up"
        wait_for_value(lambda: for_norway("exported"), "old")
        self.assertEqual(self.file.read_text(), export)

    def test_a_finished_rollout_stays_on_for_new_users_without_rules(self) -> None:
        for line in ("flag create", "rollout start --by-time --stages 20,100", "rollout advance", "rollout advance"):
            self.node.read(f"{line} launched")
        node = self.relay()
        _, client = self.connect(node.url, fetches_rules=False)
        self.assertTrue(client.get_boolean_value("launched", False, EvaluationContext("ada")))
        node.mode = "down"
        self.assertTrue(client.get_boolean_value("launched", False, EvaluationContext("ben", {"plan": "free"})))
        node.mode = "up"

    def test_a_remote_provider_falls_back_on_rules_unless_it_has_a_newer_answer(self) -> None:
        for flag in ("steady", "changed"):
            self.node.read(f"flag set {flag} {NORWAY}")
        node = self.relay()
        provider, _ = self.connect(node.url)
        self.assertEqual(for_norway("changed"), "new")
        wait_for_value(lambda: bool(provider._sync and provider._sync.snapshot), True)
        self.node.read("trip changed --reason test")
        wait_for_value(lambda: for_norway("changed"), "old")
        node.mode = "down"
        self.assertEqual([for_norway("steady", "ola"), for_norway("changed", "ola")], ["new", "old"])
        self.assertEqual(node.sent.count(b"SyncFlags"), 1)
        node.mode = "up"
