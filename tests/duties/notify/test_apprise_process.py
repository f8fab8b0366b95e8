"""What Apprise makes of URLs and of users' text. Requests to real services are built, but never sent."""

import json
import socket

import pytest
import requests

from chaos.live.webhook import webhook
from ringraft.duties.notify.apprise_process import BREAK, answer
from tests.mail_server import mailbox

pytestmark = pytest.mark.filterwarnings("ignore:'imghdr' is deprecated")
HOSTILE = "<!channel> <@U1> @everyone x@here *b* [x](http://e) <b>h</b> ``` \x1b[31mred\r\nBcc: eve@example.com"
LINK = "http://127.0.0.1:1/#/work?group=a_b"
SLACK = "slack://T1JJ3T3L2/A1BRTD4JD/hunter2hunter2hunter2hun"
DISCORD = f"discord://{'1' * 18}/hunter2{'a' * 57}"
TELEGRAM = "tgram://123456789:hunter2_hijklmnop/123"


def send(url, *parts):
    return answer({"url": url, "parts": parts, "kind": "failure"})


@pytest.fixture
def built(monkeypatch):
    """The bodies of the requests that would be sent."""
    bodies = []

    def keep(session, request, **_):
        bodies.append(json.loads(request.body))
        response = requests.Response()
        response.status_code, response._content = 200, b"ok" if "slack" in request.url else b'{"ok": true}'
        return response

    monkeypatch.setattr(requests.Session, "send", keep)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: pytest.fail("a host was looked up"))
    monkeypatch.setattr(socket.socket, "connect", lambda *_: pytest.fail("a connection was opened"))
    return bodies


@pytest.mark.parametrize("option", ["", "?format=markdown"])
def test_users_text_mentions_nobody_and_is_no_markup(built, option):
    for url in (SLACK, DISCORD, TELEGRAM, "ntfy://127.0.0.1/topic", "mmost://127.0.0.1/hunter2hunter2"):
        assert "hunter2" not in send(url + option, ("Group <!here> @all failed", HOSTILE, LINK))["masked"]
    for body in built:
        text = json.dumps(body, ensure_ascii=False)
        assert LINK in text and "eve@example.com" in text
        assert not [one for one in ("<!c", "<!h", "<@", "@everyone", "@here", "@all", "](", "u001b") if one in text]
    slack, discord, telegram, ntfy, mattermost = built
    assert slack["mrkdwn"] is False and "&lt;b&gt;h" in slack["attachments"][0]["text"]
    assert telegram["parse_mode"] == "HTML" and "&lt;b&gt;h" in telegram["text"]
    assert "<b>h</b>" in ntfy["message"] and "markdown" not in ntfy
    for text in (discord["content"], mattermost["text"]):
        _, block, after = text.split("```")
        assert "*b* [x]" in block and after.strip() == LINK


def test_a_long_message_keeps_its_links_and_the_ends_of_its_errors(built):
    send(DISCORD, *[(f"Loop {number} failed", f"{'x' * 2000} cause {number}", LINK) for number in range(8)])
    [text] = [body["content"] for body in built]
    assert len(text) <= 2000 and text.count(LINK) == 8 and all(f"cause {number}" in text for number in range(8))


@pytest.mark.parametrize("filler", ["CUDA out of memory. ", "Speicher überfüllt … "])
def test_eight_long_errors_fit_a_default_ntfy_server(filler):
    with webhook() as hook:
        hook.bytes_max = 4096
        parts = [(f"Group {number} failed", f"{filler * 35} cause {number}", LINK) for number in range(8)]
        assert "error" not in send(f"ntfy://{hook.address}/topic", *parts)
    [text] = [one["message"] for one in hook.messages]
    assert hook.requests == 1 and text.count(LINK) == 8 and all(f"cause {number}" in text for number in range(8))


@pytest.mark.parametrize(("bytes_max", "kept"), [(1500, "Group 7 failed"), (300, "refused a message with 8 notices")])
def test_a_message_that_is_refused_goes_out_in_a_shorter_form(bytes_max, kept):
    with webhook() as hook:
        hook.bytes_max = bytes_max
        parts = [(f"Group {number} failed", "x" * 700, LINK) for number in range(8)]
        assert "error" not in send(f"json://{hook.address}", *parts)
    [one] = hook.messages
    assert kept in one["message"]


@pytest.mark.parametrize(("status", "is_stuck", "requests"), [(429, False, 1), (500, False, 1), (500, True, 3)])
def test_a_failing_server_gets_the_shorter_forms_only_after_a_while(status, is_stuck, requests):
    with webhook() as hook:
        hook.status = status
        asked = {"url": f"json://{hook.address}", "parts": [("a", "b", LINK)], "kind": "info", "is_stuck": is_stuck}
        assert str(status) in answer(asked)["error"]
    assert hook.requests == requests


def test_mail_is_plain_text_and_gets_no_header_from_a_user():
    with mailbox() as box:
        assert "error" not in send(box.url, ("Group a\r\nBcc: eve failed", HOSTILE, LINK))
    [one] = box.messages
    assert (one["mail"].get_content_type(), one["mail"]["Bcc"]) == ("text/plain", None)
    assert one["title"] == "Group a??Bcc: eve failed"
    assert "<!channel> <@U1> @everyone" in one["message"].replace(BREAK, "") and LINK in one["message"]


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("hunter2", "must be one URL"),
        ("json://a/hunter2 json://b", "must be one URL"),
        ("json://a/hunter2\n", "must be one URL"),
        ("slak://hunter2", "unknown scheme slak://"),
        ("https://example.com/hunter2", "jsons:// for https"),
        ("slack://hunter2", "not a valid slack:// URL"),
        ("json://", "not a valid json:// URL"),
        ("json://[hunter2", "not a valid json:// URL"),
        ("mailto://ada:hunter2@", "not a valid mailto:// URL"),
        *((f"{scheme}://hunter2", "acts on the voter") for scheme in ("syslog", "dbus", "kde", "gio", "windows")),
        (f"{DISCORD}?Template=/hunter2", "reads a file"),
        ("mailto://ada:hunter2@example.com?pgpkey=/key", "reads a file"),
    ],
)
def test_a_bad_url_is_refused_with_a_reason_that_does_not_repeat_it(built, url, reason):
    error = send(url)["error"]
    assert reason in error and "hunter2" not in error


def test_the_address_of_a_slack_webhook_is_taken_as_it_is(built):
    assert send(SLACK.replace("slack://", "https://hooks.slack.com/services/"))["masked"].startswith("slack://")
    assert built == []


def test_a_failed_delivery_has_its_real_reason():
    part = ("title", "error=404 Connection refused", LINK)
    with webhook() as hook, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for scheme, option in (("json", ""), ("mailto", "?from=a@example.com&to=b@example.com")):
            url = f"{scheme}://127.0.0.1:{closed.getsockname()[1]}{option}"
            assert send(url, part) == {"error": "the connection was refused"}
        hook.status = 503
        url = f"json://ada:hunter2@{hook.address}/hunter2?optional=yes"
        assert send(url, part) == {"error": "the server answered with HTTP status 503"}
        hook.answers.clear()
        assert send(f"{url}&rto=0.05", part) == {"error": "the server did not answer in time"}
