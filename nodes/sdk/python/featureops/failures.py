"""Tells a server's answer from that of a gateway or proxy in front of it, and names the cause of a failure."""

import re
import ssl
from collections.abc import Iterator
from http import HTTPStatus
from http.client import IncompleteRead
from typing import Any

import requests
from urllib3.exceptions import ProtocolError

MAX_MESSAGE_CHARACTERS = 300
MAX_CAUSES = 10
MARKUP = re.compile(r"<[a-zA-Z!?/]")
# What a lost connection raises, and an answer that is not a node's.
# TLS raises RecursionError if gevent patched `ssl` after its import.
FAILURES = (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError)
# The fields of an error of the API. Gateways send some of them too, but not all.
API_ERROR = {"code": str, "message": str, "reason": str, "details": list}


class Unavailable(Exception):
    """No current server gave an answer.

    `refusal` is the HTTP status with which one refused the token, or 400 for an unknown environment. A gateway's
    status is never a refusal.
    `busy`: one timed out or asked for a pause. `stale`: one answers, but it has lost touch with the leader.
    `too_large`: a gateway refused the request's size. `turned_away`: it is certain that no server took the request.
    """

    def __init__(
        self,
        message: str,
        *,
        refusal: int = 0,
        busy: bool = False,
        stale: bool = False,
        too_large: bool = False,
        turned_away: bool = False,
    ) -> None:
        super().__init__(message)
        self.refusal, self.busy, self.stale = refusal, busy, stale
        self.too_large, self.turned_away = too_large, turned_away

    @classmethod
    def behind(cls, url: str) -> "Unavailable":
        return cls(f"{url} has lost touch with the leader", stale=True)

    @classmethod
    def from_gateway(cls, response: requests.Response, description: str) -> "Unavailable":
        status = response.status_code
        # The query differs each time, and may hold a secret.
        target = response.headers.get("location", "").partition("?")[0][:MAX_MESSAGE_CHARACTERS]
        redirect = f", a redirect to {target}" if target else ""
        return cls(
            f"{description}{redirect}, from a gateway or proxy and not from featureops",
            busy=status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS),
            too_large=status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
            turned_away=status >= HTTPStatus.MULTIPLE_CHOICES and status != HTTPStatus.REQUEST_TIMEOUT,
        )


def _json_in(response: requests.Response) -> Any:
    try:
        return response.json()
    except (ValueError, RecursionError):
        return None


def _message_in(response: requests.Response) -> str:
    """A JSON error's message, or a short plain text. Empty for anything else, such as a proxy's error page."""
    body, error = response.text, _json_in(response)
    if error is None:
        return "" if len(body) > MAX_MESSAGE_CHARACTERS or MARKUP.search(body) else body
    message = (error.get("errorDetails") or error.get("message")) if isinstance(error, dict) else None
    return message[:MAX_MESSAGE_CHARACTERS] if isinstance(message, str) else ""


def describe_response(response: requests.Response) -> str:
    """One line about a failed response, for a warning."""
    return " ".join(["HTTP", str(response.status_code), *_message_in(response).split()])


def _is_servers_error(response: requests.Response) -> bool:
    """A proxy may strip the header, and the API does not send it."""
    if "featureops-position" in response.headers:
        return True
    error = _json_in(response)
    if not isinstance(error, dict):
        return False
    is_of_api = all(isinstance(error.get(name), kind) for name, kind in API_ERROR.items())
    return is_of_api or isinstance(error.get("errorDetails"), str)


def raise_for_outage(response: requests.Response) -> None:
    """Raises for a response after which another server is worth trying. Only a server's own error is an answer."""
    status = response.status_code
    if status < 300:
        return
    if status >= 500:
        raise Unavailable(describe_response(response))
    if not _is_servers_error(response):
        raise Unavailable.from_gateway(response, describe_response(response))
    if status in (401, 403, 408, 429):
        refusal = status if status in (401, 403) else 0
        raise Unavailable(describe_response(response), refusal=refusal, busy=status in (408, 429))


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(MAX_CAUSES):
        if error is None:
            return
        yield error
        error = error.__cause__ or error.__context__


def _explain(cause: BaseException) -> str | None:
    if isinstance(cause, ssl.SSLCertVerificationError):
        fix = "set REQUESTS_CA_BUNDLE to trust a private authority"
        return f"the certificate is not trusted: {cause.verify_message.rstrip('.')}; {fix}"
    if isinstance(cause, TimeoutError | requests.Timeout):
        return "timed out"
    if isinstance(cause, ProtocolError | IncompleteRead):
        return "the connection closed before the reply ended"
    return cause.strerror if isinstance(cause, OSError) and isinstance(cause.strerror, str) else None


def describe_failure(error: BaseException) -> str:
    """The same words for the same cause. An exception's own text may hold a token, or an address in memory."""
    explanation = next(filter(None, map(_explain, _causes(error))), None)
    return f"{type(error).__name__}: {explanation}" if explanation else type(error).__name__
