"""A WSGI application that sets its provider at import. GET /USER answers `PID STATUS VARIANT`, and `?buy` tracks."""

import os
from collections.abc import Iterable
from typing import Any
from wsgiref.types import StartResponse, WSGIEnvironment

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext

FLAG, PORT = os.environ["FLAG"], int(os.environ["PORT"])
options: dict[str, Any] = {"token": os.environ["TOKEN"], "timeout": 60, "in_process": FLAG.endswith("in-process")}

provider, client = FeatureOpsProvider(f"http://127.0.0.1:{PORT}", **options), api.get_client()
api.set_provider_and_wait(provider)
# The workers inherit an open connection and a queued event, which only the master may send.
MASTER = client.get_string_value(FLAG, "fallback", EvaluationContext(f"{FLAG}-master"))
client.track("orders", EvaluationContext(f"{FLAG}-master"))


def app(request: WSGIEnvironment, respond: StartResponse) -> Iterable[bytes]:
    user, status = EvaluationContext(request["PATH_INFO"][1:]), client.get_provider_status().value
    variant = client.get_string_value(FLAG, "fallback", user)
    if request["QUERY_STRING"] == "master":
        variant = MASTER
    if request["QUERY_STRING"] == "buy":
        client.track("orders", user)
    respond("200 OK", [])
    return [f"{os.getpid()} {status} {variant}".encode()]
