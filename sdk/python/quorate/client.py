"""Calls the REST API of one node, and turns to the next when that fails."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import ssl
import time
import urllib.parse
from typing import Any, Dict, Iterable, Union

Json = Dict[str, Any]
Path = Union[str, "os.PathLike[str]"]

CALL_TIMEOUT = 3.0


class Error(Exception):
    """Why a call has no result."""


class Unavailable(Error):
    """No node answers, or none has a quorum. It may work later."""


class NotFound(Error):
    """There is no such thing, or not any more."""


class Refused(Error):
    """The request, the token or the settings are wrong."""


def quote_name(name: str) -> str:
    return urllib.parse.quote(name, safe="")


def parse_metadata(text: str) -> Any:
    """As it was given in Python; programs in other languages may have given any text."""
    try:
        return json.loads(text or "{}")
    except ValueError:
        return text


def _parse_node(node: str, scheme: str) -> urllib.parse.SplitResult:
    with contextlib.suppress(ValueError):
        url = urllib.parse.urlsplit(node if "://" in node else f"{scheme}://{node}")
        if url.scheme in ("http", "https") and url.hostname and url.port != 0 and " " not in node:
            return url._replace(path=re.sub(r"/api/v1/*$", "", url.path))
    raise Refused(f"{node!r} is not the address of a node; write HOST:PORT or a URL, and separate several by commas")


def _describe_node(url: urllib.parse.SplitResult) -> str:
    hint = "" if url.port else " (no port is given; a node's HTTP port is 7002 by default)"
    return url.netloc + url.path.rstrip("/") + hint


def _read_answer(response: http.client.HTTPResponse) -> Json:
    """Raises ValueError for a proxy's own answer: its 404 does not say that a session or a service is gone."""
    with contextlib.suppress(ValueError, LookupError, TypeError):
        answer = json.load(response)
        if isinstance(answer, dict) and (response.status == 200 or isinstance(answer["error"]["message"], str)):
            return answer
    raise ValueError(f"status {response.status}, and the answer is not from a Quorate node")


class Client:
    """The way to a cluster. `nodes` is their HOST:HTTP_PORT or URL; with a node's ca.pem the calls are encrypted.

    What is not given comes from QUORATE_HTTP, QUORATE_API_TOKEN and QUORATE_CA_FILE. The CA file is read again
    when it changes.
    """

    def __init__(self, nodes: str | Iterable[str] | None = None, token: str | None = None, ca_file: Path | None = None) -> None:
        nodes = nodes or os.environ.get("QUORATE_HTTP") or "127.0.0.1:7002"
        nodes = [node.strip() for node in (nodes.split(",") if isinstance(nodes, str) else nodes) if node.strip()]
        ca_file = ca_file or os.environ.get("QUORATE_CA_FILE")
        scheme = "https" if ca_file else "http"
        self._urls = [_parse_node(node, scheme) for node in nodes]
        self._token = (token or os.environ.get("QUORATE_API_TOKEN", "")).strip()
        self._ca_file = os.path.abspath(ca_file) if ca_file else ""
        if ca_file:
            self._tls = self._load_ca_file()
        self._current = 0
        if not self._urls:
            raise Refused("no node is named")
        if not self._token:
            raise Refused("QUORATE_API_TOKEN is not set; see `quorate token create NAME --role program`")
        if not (self._token.isascii() and self._token.isprintable()):
            raise Refused("the token contains a line break or another character that no token has; copy it again")
        if not ca_file and any(url.scheme == "https" for url in self._urls):
            raise Refused("https takes the certificate in a node's ca.pem; set QUORATE_CA_FILE")

    def count_nodes(self) -> int:
        return len(self._urls)

    def switch_node(self) -> None:
        self._current = (self._current + 1) % len(self._urls)

    def back_off(self, failures: int) -> None:
        """Waits only once every node has failed."""
        time.sleep(0.05 * min(failures // self.count_nodes(), 10))

    def call_node(self, path: str, body: Json | None = None, timeout: float = CALL_TIMEOUT) -> Json:
        """A POST if there is a body."""
        url = self._urls[self._current]
        try:
            status, answer = self._send_request(url, path, body, timeout)
        except (OSError, http.client.HTTPException, ValueError) as error:
            self.switch_node()
            raise Unavailable(f"{_describe_node(url)}: {error}") from error
        if status == 200:
            return answer
        message = answer["error"]["message"]
        if status == 404:
            raise NotFound(message)
        # Also after a refusal: a node that is behind may not know a new token yet.
        self.switch_node()
        raise (Refused if status < 500 else Unavailable)(f"{url.netloc}: {message}")

    def call_any(self, path: str, body: Json | None = None, timeout: float = CALL_TIMEOUT) -> Json:
        """Tries each node once."""
        for _ in range(self.count_nodes() - 1):
            try:
                return self.call_node(path, body, timeout)
            except (Unavailable, Refused):
                continue
        return self.call_node(path, body, timeout)

    def _stamp_ca_file(self) -> tuple[int, ...]:
        status = os.stat(self._ca_file)
        return status.st_ino, status.st_size, status.st_ctime_ns

    def _load_ca_file(self) -> tuple[tuple[int, ...], ssl.SSLContext]:
        return self._stamp_ca_file(), ssl.create_default_context(cafile=self._ca_file)

    def _current_tls_context(self) -> ssl.SSLContext:
        # A file that is missing or half written leaves the previous certificates in use.
        with contextlib.suppress(OSError):
            if self._stamp_ca_file() != self._tls[0]:
                self._tls = self._load_ca_file()
        return self._tls[1]

    def _send_request(self, url: urllib.parse.SplitResult, path: str, body: Json | None, timeout: float) -> tuple[int, Json]:
        connection: http.client.HTTPConnection
        if url.scheme == "https":
            connection = http.client.HTTPSConnection(url.netloc, timeout=timeout, context=self._current_tls_context())
        else:
            connection = http.client.HTTPConnection(url.netloc, timeout=timeout)
        try:
            method, text = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
            connection.request(method, f"{url.path.rstrip('/')}/api/v1/{path}", text, {"Authorization": f"Bearer {self._token}"})
            answer = connection.getresponse()
            return answer.status, _read_answer(answer)
        finally:
            connection.close()
