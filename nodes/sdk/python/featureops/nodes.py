"""Sends a request to the first node that answers."""

import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TypeVar

import requests
from requests.adapters import HTTPAdapter
from urllib3.exceptions import ProtocolError

T = TypeVar("T")
CONNECTIONS = 32
# What a lost connection raises, and an answer that is not a node's.
# TLS raises RecursionError if gevent patched `ssl` after its import.
FAILURES = (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError)


class Unavailable(Exception):
    """No node gave an answer. `rejected`: one refused the token. `busy`: one timed out or asked for a pause."""

    def __init__(self, message: str, *, rejected: bool = False, busy: bool = False) -> None:
        super().__init__(message)
        self.rejected, self.busy = rejected, busy


def parse_urls(url: str | Sequence[str]) -> list[str]:
    urls = [one.strip().rstrip("/") for one in (url.split(",") if isinstance(url, str) else url)]
    if not urls or not all(one.startswith(("http://", "https://")) for one in urls):
        raise ValueError(f"url {url!r} must start with http:// or https://")
    return urls


def pauses(first: float = 0.1) -> Iterator[float]:
    """Seconds to wait before each retry."""
    pause = first
    while True:
        yield random.uniform(pause / 2, pause)
        pause = min(2 * pause, 2)


def _is_broken(error: Exception) -> bool:
    """Whether an open connection ended. requests wraps that as a ProtocolError, and a failure to connect otherwise."""
    return isinstance(error, requests.ConnectionError) and any(isinstance(cause, ProtocolError) for cause in error.args)


class Nodes:
    """Stays with a node until it fails. Each kind of request has its own instance, because a node without a quorum
    still evaluates but takes no events."""

    def __init__(self, urls: Sequence[str], headers: Mapping[str, str]) -> None:
        self._urls, self._headers = urls, {"content-type": "application/json", **headers}
        self.current = urls[0]
        self.reset()

    def reset(self) -> None:
        """Takes new connections. One that a forked child shared with its parent would mix up their responses."""
        self._session = requests.Session()
        self._connected: set[str] = set()
        for scheme in ("http://", "https://"):
            self._session.mount(scheme, HTTPAdapter(pool_maxsize=CONNECTIONS))

    def selector(self, term: str) -> str:
        """The selector that requests carry, narrowed by one more term."""
        return ",".join(filter(None, [self._headers.get("flagd-selector"), term]))

    def send(self, url: str, body: bytes, timeout: float, headers: Mapping[str, str]) -> requests.Response:
        return self._session.post(url, body, headers={**self._headers, **headers}, timeout=timeout, stream=True)

    def post(
        self,
        path: str,
        body: Callable[[], bytes],
        read: Callable[[requests.Response], T],
        timeout: float,
        headers: Mapping[str, str] | None = None,
        on_failure: Callable[[], None] | None = None,
        *,
        repeatable: bool = False,
    ) -> T:
        """Tries each node once. The nodes share `timeout`, so that one that hangs leaves time for the others.

        `on_failure` is called when a node may have died. A `repeatable` request is sent once more if a kept connection
        breaks, because a node or a proxy may close an idle one just as it is used.
        """
        deadline, first = time.monotonic() + timeout, self._urls.index(self.current)
        urls = [*self._urls[first:], *self._urls[:first]]
        problems, statuses = [], set()
        for tried, url in enumerate(urls):
            share = max((deadline - time.monotonic()) / (len(urls) - tried), 0.001)
            try:
                with self.send(url + path, body(), share, headers or {}) as response:
                    if response.status_code < 500 and response.status_code not in (401, 403, 408, 429):
                        answer = read(response)
                        self.current = url
                        self._connected.add(url)
                        return answer
                    statuses.add(response.status_code)
                    problems.append(f"{url}: HTTP {response.status_code} {response.text[:300].strip()}")
                    if response.status_code < 500:
                        continue
            except FAILURES as error:
                if isinstance(error, requests.Timeout):
                    statuses.add(408)
                elif repeatable and url in self._connected and _is_broken(error):
                    urls.insert(tried + 1, url)
                    repeatable = False
                self._connected.discard(url)
                problems.append(f"{url}: {type(error).__name__}")
            if on_failure:
                on_failure()
        raise Unavailable("; ".join(problems), rejected=bool(statuses & {401, 403}), busy=bool(statuses & {408, 429}))
