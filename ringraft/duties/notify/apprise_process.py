"""The program that checks a URL or sends one message with Apprise. It reads one line of JSON and prints one.

It is a process of its own, because Apprise blocks, cannot be interrupted, imports some 200 plugins and logs parts of
URLs. Its errors are fixed sentences, so none can hold a credential. It imports nothing of ringraft.
"""

from __future__ import annotations

import json
import logging
import math
import os
import re
import smtplib
import socket
import ssl
import sys
import threading
from collections.abc import Iterator, Sequence
from typing import Any, Final

READ_S: Final = 20.0
"""Apprise's own 4 s would repeat the message to a slow receiver for ever."""
LOCAL_PLUGINS: Final = frozenset({"blink1", "dbus", "glib", "gnome", "macosx", "syslog", "windows"})
"""These act on the machine that runs them."""
FILE_OPTIONS: Final = ("template", "keyfile", "subfile", "pgpkey", "pgppub", "pgpprv")
"""These read a file of that machine."""
IGNORED_OPTIONS: Final = ("format", "emojis", "overflow", "optional", "retry")
"""These would let text become markup, split a message, hide a failure or repeat a request."""
MARKDOWN_PLUGINS: Final = frozenset({"discord", "fluxer", "guilded", "mattermost", "ryver", "stoat", "zulip"})
"""These services render what Apprise sends as plain text, so users' text goes into a code block."""
REQUEST_BYTES_MAX: Final = {"ntfy": 3600}
"""The text's size as JSON, for services that take less than Apprise assumes. An ntfy server takes 4,096 bytes."""
NOT_OF_MESSAGE: Final = frozenset({401, 403, 404, 408, 429})
"""The 4xx statuses that another message would get too."""
BREAK: Final = "\u200b"
"""A space without width. It stops a chat service from recognising a mention, a link or the end of a code block."""
_ACTIVE: Final = re.compile(r"(?<!\w)@(?=\S)|@(?=everyone|here|channel|all|room)|<(?=[!@#]|at |users/)|\](?=\()|`(?=`)")
_CONTROLS: Final = re.compile(
    r"\x1b\[[0-9;]*[A-Za-z]|[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
_NOT_IN_TITLE: Final = re.compile(r"[^A-Za-z0-9 _.,:%$()/-]")
CAUSES: Final[tuple[tuple[type[BaseException], str], ...]] = (
    (smtplib.SMTPAuthenticationError, "the mail server refused the user name or password"),
    (smtplib.SMTPRecipientsRefused, "the mail server refused the recipient"),
    (smtplib.SMTPResponseException, "the mail server refused the message"),
    (ssl.SSLCertVerificationError, "the server's certificate cannot be verified"),
    (ssl.SSLError, "the TLS handshake failed"),
    (socket.gaierror, "the host name cannot be resolved"),
    (ConnectionRefusedError, "the connection was refused"),
    (TimeoutError, "the server did not answer in time"),
    (OSError, "the connection failed"),
)


class Refused(Exception):
    """The URL cannot be used."""


class Failures(logging.Filter):
    """Finds out why a delivery failed. Apprise only logs that, mostly while it handles the exception."""

    def __init__(self) -> None:
        super().__init__()
        self.reason = "the service did not accept the message"
        self.is_of_message = False
        """Whether the service has refused this message, and may accept another."""

    def filter(self, record: logging.LogRecord) -> bool:
        chain: list[BaseException] = []
        error = sys.exc_info()[1]
        while error is not None and error not in chain:
            chain.append(error)
            error = error.__cause__ or error.__context__
        if cause := next((text for kind, text in CAUSES if any(isinstance(one, kind) for one in chain)), None):
            self.reason = cause
            self.is_of_message = any(isinstance(one, smtplib.SMTPDataError) and one.smtp_code >= 500 for one in chain)
        elif status := re.search(r"(?:error|status|code)[=: ]+([3-5]\d\d)\b", record.getMessage()):
            self.reason = f"the server answered with HTTP status {status[1]}"
            self.is_of_message = status[1][0] == "4" and int(status[1]) not in NOT_OF_MESSAGE
        return False


def service_of(url: str) -> Any:
    """Build Apprise's object for a URL. Raises Refused."""
    import apprise
    from apprise import plugins

    scheme = re.match(r"([a-z0-9]{1,32})://", url, re.IGNORECASE)
    if scheme is None or not url.isprintable() or re.search(r"[\s,]\w+://", url):
        raise Refused("must be one URL, such as ntfys://ntfy.sh/TOPIC or json://HOST/PATH")
    name, parsed = scheme[1].lower(), plugins.url_to_dict(url)  # type: ignore[no-untyped-call]
    name = parsed["schema"] if parsed else name
    if name in ("http", "https"):
        raise Refused("is the webhook of no service that Apprise knows: write json:// for http, or jsons:// for https")
    if name not in plugins.N_MGR:
        raise Refused(f"has the unknown scheme {name}://: see https://appriseit.com/services/")
    plugin = plugins.N_MGR[name]
    if _module_of(plugin) in LOCAL_PLUGINS:
        raise Refused(f"has the scheme {name}://, which acts on the voter itself: use a service that sends a message")
    if not plugin.enabled:
        raise Refused(f"has the scheme {name}://, which needs a Python package that the leader lacks")
    if option := next((one for one in FILE_OPTIONS if one in (parsed or {}).get("qsd", ())), None):
        raise Refused(f"has the option {option}, which reads a file on the voter: leave it out")
    options = {"rto": READ_S} | {key: value for key, value in (parsed or {}).items() if key not in IGNORED_OPTIONS}
    asset = apprise.AppriseAsset(app_id="ringraft", app_desc="ringraft", async_mode=False, image_url_mask="")
    service = apprise.Apprise.instantiate(options, asset) if parsed else None
    if service is None:
        raise Refused(f"is not a valid {name}:// URL: see {plugin.setup_url}")
    return service


def _module_of(plugin: Any) -> str:
    return str(plugin.__module__).split(".")[2]


def masked(service: Any) -> str:
    scheme, _, rest = service.url(privacy=True).partition("://")
    return f"{scheme}://{re.split('[/?]', rest)[0].rpartition('@')[2]}/…"


def as_text(text: str) -> str:
    return _ACTIVE.sub(lambda found: found[0] + BREAK, _CONTROLS.sub("", text)).strip()


def as_title(title: str) -> str:
    return _NOT_IN_TITLE.sub("?", title)


def compose(service: Any, parts: Sequence[Sequence[str]]) -> tuple[str, str]:
    """The title and body for (title, text, link) parts. A service refuses a long message, so the texts are cut."""
    title = as_title(parts[0][0]) + (f", and {len(parts) - 1} more" if len(parts) > 1 else "")
    block = "```\n{}\n```" if _module_of(type(service)) in MARKDOWN_PLUGINS else "{}"

    def body(chars_max: int) -> str:
        blocks = []
        for own_title, text, link in parts:
            shown = _cut(as_text(text), chars_max)
            lines = (as_title(own_title) if len(parts) > 1 else "", block.format(shown) if shown else "", link)
            blocks.append("\n".join(filter(None, lines)))
        return "\n\n".join(blocks)

    room = service.body_maxlen - len(title) - len(body(0)) - 2
    chars, bytes_max = room // len(parts) - len(block), REQUEST_BYTES_MAX.get(_module_of(type(service)), math.inf)
    while chars > 0 and len(json.dumps(title + body(chars))) > bytes_max:
        chars = chars * 9 // 10
    return title, body(chars)[: service.body_maxlen]


def _shorter_and_shorter(service: Any, parts: Sequence[Sequence[str]]) -> Iterator[tuple[str, str]]:
    """The message, then its titles and links alone, and then a few words that no service can object to."""
    title, body = compose(service, parts)
    yield title, body
    lines = (f"{as_title(own_title)}\n{link}" for own_title, _, link in parts)
    yield title, "\n\n".join((*lines, "The service refused the message with the details."))
    yield "ringraft", f"The service refused a message with {len(parts)} notices. See ringraft status."


def _cut(text: str, chars_max: int) -> str:
    if len(text) <= chars_max:
        return text
    head = chars_max // 3
    return f"{text[:head]} … {text[head + 3 - chars_max :]}" if chars_max > 12 else ""


def answer(request: dict[str, Any]) -> dict[str, str]:
    """``{masked}``, after sending the request's ``parts`` if it has any; or ``{error}``."""
    import apprise

    failures, logger = Failures(), logging.getLogger("apprise")
    logger.addFilter(failures)
    try:
        service = service_of(request["url"])
        if request["parts"]:
            for title, body in _shorter_and_shorter(service, request["parts"]):
                if apprise.Apprise(service).notify(body, title, request["kind"], apprise.NotifyFormat.TEXT):
                    break
                if not (failures.is_of_message or request.get("is_stuck")):
                    return {"error": failures.reason}
            else:
                return {"error": failures.reason}
    except Refused as refusal:
        return {"error": f"the URL {refusal}"}
    finally:
        logger.removeFilter(failures)
    return {"masked": masked(service)}


def _end_with_parent() -> None:
    """A killed leader's message must not go out after all, because the next leader sends it."""
    os.read(0, 1)
    os._exit(1)


if __name__ == "__main__":
    asked = json.loads(sys.stdin.readline())
    threading.Thread(target=_end_with_parent, daemon=True).start()
    print(json.dumps(answer(asked)), flush=True)
