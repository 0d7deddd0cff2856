"""An ASGI application that shuts its provider down in the lifespan. GET /USER answers the variant, and tracks."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from typing import Any

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext

FLAG, URL = os.environ["FLAG"], f"http://127.0.0.1:{os.environ['PORT']}"
Message = dict[str, Any]


async def app(
    scope: Message, receive: Callable[[], Awaitable[Message]], send: Callable[[Message], Awaitable[None]]
) -> None:
    if scope["type"] == "lifespan":
        await receive()
        provider = FeatureOpsProvider(URL, token=os.environ["TOKEN"], timeout=60, in_process=True)
        await asyncio.to_thread(api.set_provider_and_wait, provider)
        await send({"type": "lifespan.startup.complete"})
        await receive()
        api.shutdown()
        await send({"type": "lifespan.shutdown.complete"})
        return
    client, user = api.get_client(), EvaluationContext(scope["path"][1:])
    variant = await client.get_string_value_async(FLAG, "fallback", user)
    client.track("orders", user)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": variant.encode()})
