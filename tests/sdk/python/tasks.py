"""A Celery application that sets its provider at import. Its broker is the working directory."""

from importlib import import_module

from openfeature.evaluation_context import EvaluationContext

from sdk.python.app import FLAG, client

# Imported by name, because only the full check installs it.
celery = import_module("celery").Celery(broker="filesystem://")
celery.conf.broker_transport_options = {"data_folder_in": ".", "data_folder_out": ".", "polling_interval": 0.05}


def buy(user: str) -> None:
    client.get_string_value(FLAG, "fallback", EvaluationContext(user))
    client.track("orders", EvaluationContext(user))


task = celery.task(buy)
