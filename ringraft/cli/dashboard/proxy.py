"""A proxy on loopback that adds the user's credential to the dashboard's requests.

The browser never sees the credential. It exchanges the key in the printed URL for a cookie. Browsers send a host's
cookies to all its ports, where other users may listen, so the cookie is limited to a random path.
"""

from __future__ import annotations

import asyncio
import secrets
from typing import Final

import aiohttp
from aiohttp import web
from yarl import URL

from ringraft.base.socket_owner import is_other_user, tells_owners
from ringraft.client.cluster import TRY_S, why_not
from ringraft.reach.proxies import NoNodeBehindProxy, require_node

COOKIE: Final = "ringraft_dashboard"
LOCAL_NAMES: Final = ("127.0.0.1", "localhost")
ANSWER_S: Final = 8.0
"""Time for a node to begin its response while others remain to be tried. The page waits for 20 seconds."""
BODY_BYTES_MAX: Final = 1024 * 1024
REQUEST_HEADERS: Final = ("Accept", "Authorization", "Content-Type", "Idempotency-Key", "If-None-Match", "Range")
CONNECTION_HEADERS: Final = frozenset({"connection", "keep-alive", "transfer-encoding", "set-cookie"})
TOKEN_REFUSED: Final = (
    "The cluster no longer accepts the token of ringraft dashboard. It may be expired or revoked. "
    "Start that command with another token, or enter one here."
)
NOT_SIGNED_IN: Final = "Open the address that `ringraft dashboard` printed. It changes each time the command starts."


class Proxy:
    """Forwards the signed-in browser's requests to the first of ``addresses`` that answers."""

    def __init__(self, session: aiohttp.ClientSession, addresses: list[str], token: str | None) -> None:
        self._session = session
        self._addresses = list(addresses)
        self._credential = {"Authorization": f"Bearer {token}"} if token else {}
        self._cookie, self._root = secrets.token_urlsafe(32), f"/{secrets.token_urlsafe(12)}/"
        self.key = secrets.token_urlsafe(24)
        self._browser_key: str | None = None

    def new_browser_key(self) -> str:
        """Return a key for a browser's command line, which other users of the machine can read.

        Where the system does not tell who connects, as on macOS, it works only once.
        """
        self._browser_key = secrets.token_urlsafe(24)
        return self._browser_key

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request of the browser."""
        if request.host.rsplit(":", 1)[0] not in LOCAL_NAMES:
            return _refusal(403, "This port answers only as 127.0.0.1 or localhost.")
        if request.path == "/" and self._is_key(key := request.query.get("key")):
            return self._sign_in(request, key)
        if not request.raw_path.startswith(self._root) or not _matches(request.cookies.get(COOKIE), self._cookie):
            return _refusal(403, NOT_SIGNED_IN)
        target, own_origin = request.raw_path[len(self._root) - 1 :], f"http://{request.host}"
        site = request.headers.get("Sec-Fetch-Site", "none")
        is_own = request.headers.get("Origin", own_origin) == own_origin and site in ("none", "same-origin")
        if not is_own and (request.method, target) != ("GET", "/"):
            return _refusal(403, "Only the dashboard's own page may send this request.")
        if request.body_exists and (request.content_length or BODY_BYTES_MAX + 1) > BODY_BYTES_MAX:
            return _refusal(413, f"A body needs a Content-Length of at most {BODY_BYTES_MAX} bytes.")
        try:
            answer = await self._first_answer(request, target, await request.content.read())
        except ConnectionError as error:
            return _refusal(502, str(error))
        async with answer:
            if answer.status == 401 and self._credential and "Authorization" not in request.headers:
                return web.json_response({"code": "proxy_token_refused", "detail": TOKEN_REFUSED}, status=401)
            return await _relay(request, answer)

    def _is_key(self, given: str | None) -> bool:
        return any(_matches(given, key) for key in (self.key, self._browser_key) if key is not None)

    def _sign_in(self, request: web.BaseRequest, key: str | None) -> web.Response:
        peer, own = request.get_extra_info("peername"), request.get_extra_info("sockname")
        if peer is None or own is None:
            return _refusal(403, NOT_SIGNED_IN)
        if tells_owners(own):
            if is_other_user(peer, own):
                return _refusal(403, "Another user of this machine started this dashboard.")
        elif key == self._browser_key:
            self._browser_key = None
        response = web.Response(status=303, headers={"Location": self._root, "Cache-Control": "no-store"})
        response.set_cookie(COOKIE, self._cookie, path=self._root, httponly=True, samesite="Lax")
        return response

    async def _first_answer(self, request: web.BaseRequest, target: str, body: bytes) -> aiohttp.ClientResponse:
        """Return the first response that is not 503, or else the last 503. Raises ConnectionError if there is none."""
        headers = self._credential | {
            name: request.headers[name] for name in REQUEST_HEADERS if name in request.headers
        }
        may_repeat = request.method in ("GET", "HEAD") or "Idempotency-Key" in headers
        addresses, reasons = list(self._addresses), []
        unavailable: aiohttp.ClientResponse | None = None
        for address in addresses:
            url = URL(address + target, encoded=True)
            try:
                async with asyncio.timeout(ANSWER_S if may_repeat and address != addresses[-1] else None):
                    answer = await self._session.request(
                        request.method, url, data=body or None, headers=headers, allow_redirects=False
                    )
                _require_node(answer)
            except aiohttp.ClientConnectorError as error:
                reasons.append(f"{url.authority}: {why_not(error)}")
            except (aiohttp.ClientError, TimeoutError, NoNodeBehindProxy) as error:
                reasons.append(f"{url.authority}: {str(error) or 'no answer'}")
                if not may_repeat and not isinstance(error, aiohttp.ConnectionTimeoutError):
                    break
            else:
                if unavailable is not None:
                    unavailable.close()
                if answer.status != 503 or not may_repeat:
                    return answer
                unavailable = answer
            self._addresses.sort(key=address.__eq__)
        if unavailable is not None:
            return unavailable
        raise ConnectionError(f"no node of the cluster answers ({'; '.join(reasons)})")


def _require_node(answer: aiohttp.ClientResponse) -> None:
    """Close an answer that a proxy gave in place of its node. Raises NoNodeBehindProxy then."""
    try:
        require_node(answer.status, answer.headers)
    except NoNodeBehindProxy:
        answer.close()
        raise


def open_session(connector: aiohttp.TCPConnector) -> aiohttp.ClientSession:
    """Return a session that passes bodies on unchanged, and lets streams last."""
    return aiohttp.ClientSession(
        connector=connector,
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=TRY_S),
        auto_decompress=False,
        skip_auto_headers=("Accept-Encoding",),
    )


async def _relay(request: web.BaseRequest, answer: aiohttp.ClientResponse) -> web.StreamResponse:
    headers = [(name, value) for name, value in answer.headers.items() if name.lower() not in CONNECTION_HEADERS]
    response = web.StreamResponse(status=answer.status, headers=headers)
    try:
        await response.prepare(request)
        async for piece in answer.content.iter_any():
            await response.write(piece)
    except (aiohttp.ClientError, ConnectionError):
        # An orderly end would present a part of the body as the whole.
        if request.transport is not None:
            request.transport.abort()
    return response


def _matches(given: str | None, secret: str) -> bool:
    return given is not None and given.isascii() and secrets.compare_digest(given, secret)


def _refusal(status: int, detail: str) -> web.Response:
    return web.json_response({"detail": detail}, status=status, headers={"Connection": "close"})
