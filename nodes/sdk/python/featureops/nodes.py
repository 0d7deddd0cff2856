"""Sends a request to the first current server that answers."""

import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TypeVar

import requests
from requests.adapters import HTTPAdapter
from requests.auth import AuthBase
from requests.utils import get_auth_from_url
from urllib3.exceptions import ProtocolError

from .failures import FAILURES, Unavailable, describe_failure, describe_response, raise_for_outage
from .freshness import Stamp

T = TypeVar("T")
CONNECTIONS = 32
# A failure that took this long, as when a host is gone, costs a caller as much as a timeout.
SLOW_FAILURE_SECONDS = 1
CHECK_PATH = "/ofrep/v1/check"


class _GivenCredentials(AuthBase):
    """Sends the token, or else the user and password of the URL. By itself, requests prefers `~/.netrc` to both."""

    def __call__(self, request: requests.PreparedRequest) -> requests.PreparedRequest:
        credentials = get_auth_from_url(request.url or "")
        if any(credentials) and "authorization" not in request.headers:
            request.prepare_auth(credentials)
        return request


class _Session(requests.Session):
    def __init__(self) -> None:
        super().__init__()
        self.auth = _GivenCredentials()

    def rebuild_auth(self, prepared_request: requests.PreparedRequest, response: requests.Response) -> None:
        """A redirect keeps the token, unless it leads to another host. It takes nothing from `~/.netrc` either."""
        if self.should_strip_auth(response.request.url or "", prepared_request.url or ""):
            prepared_request.headers.pop("authorization", None)

    def get_redirect_target(self, resp: requests.Response) -> str | None:
        """Only 307 and 308 repeat the request. Any other redirect leads to a page, such as a gateway's sign-in."""
        return super().get_redirect_target(resp) if resp.status_code in (307, 308) else None


def _answer_in(response: requests.Response, read: Callable[[requests.Response], T]) -> T:
    """`read` raises one of `FAILURES` for a body that is not a server's."""
    # A reply that is cut fails here, as a lost connection.
    _ = response.content
    raise_for_outage(response)
    try:
        return read(response)
    except FAILURES:
        raise Unavailable.from_gateway(response, describe_response(response)) from None


def _read_check(response: requests.Response) -> None:
    answer = response.json()
    if answer.get("errorCode") == "UNKNOWN_ENVIRONMENT":
        raise Unavailable(answer["errorDetails"], refusal=400)
    if "environment" not in answer:
        if "errorDetails" not in answer:
            raise ValueError("not the answer to a check")
        raise Unavailable(describe_response(response))


def parse_urls(url: str | Sequence[str]) -> list[str]:
    urls = [one.strip().rstrip("/") for one in (url.split(",") if isinstance(url, str) else url)]
    if not urls or not all(one.startswith(("http://", "https://")) for one in urls):
        raise ValueError(f"url {url!r} must start with http:// or https://")
    return urls


def pauses(first: float = 0.1, longest: float = 2) -> Iterator[float]:
    """Seconds to wait before each retry."""
    pause = first
    while True:
        yield random.uniform(pause / 2, pause)
        pause = min(2 * pause, longest)


def _is_broken(error: Exception) -> bool:
    """Whether an open connection ended. requests wraps that as a ProtocolError, and a failure to connect otherwise."""
    return isinstance(error, requests.ConnectionError) and any(isinstance(cause, ProtocolError) for cause in error.args)


class Nodes:
    """Stays with a server until it fails or is stale. Each kind of request has its own instance, because a node
    without a quorum still evaluates but takes no events."""

    def __init__(self, urls: Sequence[str], headers: Mapping[str, str]) -> None:
        self._urls, self._headers = urls, {"content-type": "application/json", **headers}
        self.current = urls[0]
        self.reset()

    def reset(self) -> None:
        """Takes new connections. One that a forked child shared with its parent would mix up their responses."""
        self._session = _Session()
        self._connected: set[str] = set()
        for scheme in ("http://", "https://"):
            self._session.mount(scheme, HTTPAdapter(pool_maxsize=CONNECTIONS))

    def selector(self, term: str) -> str:
        """The selector that requests carry, narrowed by one more term."""
        return ",".join(filter(None, [self._headers.get("flagd-selector"), term]))

    def send(self, url: str, body: bytes, timeout: float, headers: Mapping[str, str]) -> requests.Response:
        return self._session.post(url, body, headers={**self._headers, **headers}, timeout=timeout, stream=True)

    def leave(self, url: str) -> None:
        """Makes the next request try this server last."""
        self.current = self._urls[(self._urls.index(url) + 1) % len(self._urls)]

    def check(self, timeout: float, on_failure: Callable[[], None] | None = None) -> Stamp:
        """Finds the best server that accepts the token and the environment. It records no usage."""
        return self.post(CHECK_PATH, lambda: b"{}", _read_check, timeout, None, on_failure, repeatable=True)[1]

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
        accept_stale: bool = False,
    ) -> tuple[T, Stamp]:
        """Tries each server once. They share `timeout`, so that one that hangs leaves time for the others.

        If none is current, the answer is the stale one with the highest position. With `accept_stale`, a stale answer
        of the server in use is enough. `on_failure` is called when a server may lose what it has queued.
        A `repeatable` request is sent once more if a kept connection breaks, because a node or a proxy may close an
        idle one just as it is used.
        """
        deadline, first = time.monotonic() + timeout, self._urls.index(self.current)
        urls = [*self._urls[first:], *self._urls[:first]]
        problems: list[tuple[str, Unavailable]] = []
        answers: list[tuple[T, Stamp]] = []
        for tried, url in enumerate(urls):
            share = max((deadline - time.monotonic()) / (len(urls) - tried), 0.001)
            try:
                with self.send(url + path, body(), share, headers or {}) as response:
                    answer, stamp = _answer_in(response, read), Stamp.of(url, response.headers)
            except Unavailable as error:
                problems.append((url, error))
                if error.refusal or error.busy:
                    continue
            except FAILURES as error:
                if repeatable and url in self._connected and _is_broken(error):
                    urls.insert(tried + 1, url)
                    repeatable = False
                self._connected.discard(url)
                problems.append((url, Unavailable(describe_failure(error), busy=isinstance(error, requests.Timeout))))
            else:
                self._connected.add(url)
                if stamp.is_current:
                    self.current = url
                if stamp.is_current or (accept_stale and tried == 0):
                    return answer, stamp
                answers.append((answer, stamp))
            if on_failure:
                on_failure()
        if answers:
            answer, stamp = max(answers, key=lambda stamped: stamped[1].position)
            self.current = stamp.url
            return answer, stamp
        was_slow = time.monotonic() - (deadline - timeout) >= SLOW_FAILURE_SECONDS
        raise Unavailable(
            "; ".join(f"{url}: {problem}" for url, problem in problems),
            refusal=max(problem.refusal for _, problem in problems),
            busy=was_slow or any(problem.busy for _, problem in problems),
            too_large=any(problem.too_large for _, problem in problems),
            turned_away=all(problem.turned_away for _, problem in problems),
        )
