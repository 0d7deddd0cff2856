"""How a provider tells servers which application and which SDK it is."""

import os
from urllib.parse import quote

# The one in pyproject.toml.
VERSION = "0.1.5"
HEADER = "x-user-agent"
MAX_NAME_CHARACTERS = 64


def identity(app_name: str | None, *, is_in_process: bool) -> str:
    """The header's value, such as `featureops-python/0.1.5 mode/remote app/checkout%20api`."""
    parts = [f"featureops-python/{VERSION}", "mode/in-process" if is_in_process else "mode/remote"]
    name = str(app_name or "").strip() or os.environ.get("OTEL_SERVICE_NAME", "").strip()
    if name:
        parts.append("app/" + quote(name[:MAX_NAME_CHARACTERS], safe="", errors="replace"))
    return " ".join(parts)
