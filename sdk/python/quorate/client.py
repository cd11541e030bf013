"""Calls the REST API of one node, and turns to the next when that fails."""

import contextlib
import http.client
import json
import os
import ssl
import time
import urllib.parse

CALL_TIMEOUT = 3.0


class Error(Exception):
    """Why a call has no result."""


class Unavailable(Error):
    """No node answers, or none has a quorum. It may work later."""


class NotFound(Error):
    """There is no such thing, or not any more."""


class Refused(Error):
    """The request, the token or the settings are wrong."""


def quote_name(name):
    return urllib.parse.quote(name, safe="")


def parse_metadata(text):
    """As it was given in Python; programs in other languages may have given any text."""
    try:
        return json.loads(text or "{}")
    except ValueError:
        return text


class Client:
    """The way to a cluster. `nodes` is their HOST:HTTP_PORT; with a node's ca.pem the calls are encrypted.

    What is not given comes from QUORATE_HTTP, QUORATE_API_TOKEN and QUORATE_CA_FILE. The CA file is read again
    when it changes.
    """

    def __init__(self, nodes=None, token=None, ca_file=None):
        nodes = nodes or os.environ.get("QUORATE_HTTP") or "127.0.0.1:7002"
        nodes = [node.strip() for node in (nodes.split(",") if isinstance(nodes, str) else nodes) if node.strip()]
        ca_file = ca_file or os.environ.get("QUORATE_CA_FILE")
        scheme = "https" if ca_file else "http"
        self._urls = [urllib.parse.urlsplit(node if "://" in node else f"{scheme}://{node}") for node in nodes]
        self._token = (token or os.environ.get("QUORATE_API_TOKEN", "")).strip()
        self._ca_file = ca_file and os.path.abspath(ca_file)
        self._tls = self._load_ca_file() if ca_file else None
        self._current = 0
        if not self._urls:
            raise Refused("no node is named")
        if not self._token:
            raise Refused("QUORATE_API_TOKEN is not set; see `quorate token create NAME --role program`")
        if not ca_file and any(url.scheme == "https" for url in self._urls):
            raise Refused("https takes the certificate in a node's ca.pem; set QUORATE_CA_FILE")

    def switch_node(self):
        self._current = (self._current + 1) % len(self._urls)

    def back_off(self, failures):
        """Waits only once every node has failed."""
        time.sleep(0.05 * min(failures // len(self._urls), 10))

    def call_node(self, path, body=None, timeout=CALL_TIMEOUT):
        """A POST if there is a body."""
        url = self._urls[self._current]
        try:
            status, answer = self._send_request(url, path, body, timeout)
        except (OSError, http.client.HTTPException, ValueError) as error:
            self.switch_node()
            raise Unavailable(f"{url.netloc}: {error}") from error
        if status == 200:
            return answer
        message = answer.get("error", {}).get("message", f"status {status}")
        if status == 404:
            raise NotFound(message)
        # Also after a refusal: a node that is behind may not know a new token yet.
        self.switch_node()
        raise (Refused if status < 500 else Unavailable)(f"{url.netloc}: {message}")

    def call_any(self, path, body=None, timeout=CALL_TIMEOUT):
        """Tries each node once."""
        for _ in self._urls[1:]:
            try:
                return self.call_node(path, body, timeout)
            except (Unavailable, Refused):
                continue
        return self.call_node(path, body, timeout)

    def _stamp_ca_file(self):
        status = os.stat(self._ca_file)
        return status.st_ino, status.st_size, status.st_ctime_ns

    def _load_ca_file(self):
        return self._stamp_ca_file(), ssl.create_default_context(cafile=self._ca_file)

    def _current_tls_context(self):
        # A file that is missing or half written leaves the previous certificates in use.
        with contextlib.suppress(OSError):
            if self._stamp_ca_file() != self._tls[0]:
                self._tls = self._load_ca_file()
        return self._tls[1]

    def _send_request(self, url, path, body, timeout):
        if url.scheme == "https":
            connection = http.client.HTTPSConnection(url.netloc, timeout=timeout, context=self._current_tls_context())
        else:
            connection = http.client.HTTPConnection(url.netloc, timeout=timeout)
        try:
            method, text = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
            connection.request(method, f"/api/v1/{path}", text, {"Authorization": f"Bearer {self._token}"})
            answer = connection.getresponse()
            return answer.status, json.load(answer)
        finally:
            connection.close()
