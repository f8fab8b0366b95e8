"""The routes of Vast.ai that ringraft calls."""

from __future__ import annotations

import itertools
import json
import operator
from collections import Counter
from collections.abc import Callable
from typing import Any

from aiohttp import web

from chaos.providers.market import MODELS, Asked, Market, Rental

ROWS_PER_DAY, ROWS_MAX, DAY_S = 20_000, 512, 86_400
INTERVALS_S = {"create": 4.5, "delete": 3.0}
NO_CONTAINER = "Error response from daemon: failed to create task for container: OCI runtime create failed"
NO_IMAGE = "Error response from daemon: manifest for {} not found: manifest unknown"
UP_COST, DOWN_COST = 0.004, 0.003
"""Dollars for a GB that a machine sends, and that it receives."""
STORAGE_COST = 0.18
OPERATORS: dict[str, Callable[[Any, Any], bool]] = {
    "eq": operator.eq, "gte": operator.ge, "lte": operator.le, "in": lambda value, values: value in values,
    "notin": lambda value, values: value not in values,
}  # fmt: skip


class VastRoutes:
    """An offer is one whole host, and its id is the host's.

    Each host of a model is dearer than the one before, and the first has an old driver. The tag ``missing`` names an
    image that does not exist.
    """

    def __init__(self, market: Market) -> None:
        self.market = market
        self._last_s: dict[str, float] = {}
        self._rows_by_day: Counter[float] = Counter()
        self.routes = [
            ("user", "GET", "/api/v0/users/current/", self.user),
            ("names", "GET", "/api/v0/gpu_names/unique/", self.names),
            ("offers", "POST", "/api/v0/bundles/", self.offers),
            ("create", "PUT", "/api/v0/asks/{id}/", self.create),
            ("list", "GET", "/api/v1/instances/", self.instances),
            ("delete", "DELETE", "/api/v0/instances/{id}/", self.delete),
        ]

    def refusal(self, call: str, status: int, text: str) -> web.Response:
        if status == 429:
            return web.json_response({"detail": "API requests too frequent endpoint threshold=1.0"}, status=429)
        if status == 401:
            body = {"success": False, "error": "auth_error", "msg": "Invalid user key"}
            return web.json_response(body, status=404 if call in ("offers", "delete") else 401)
        if status == 402:
            status, text = 400, "insufficient_credit: the account lacks credit"
        return web.json_response({"success": False, "error": "invalid_args", "msg": text}, status=status)

    def objection(self, call: str, key: str) -> web.Response | None:
        """The refusal of a request with a valid key."""
        market, now_s = self.market, self.market.now_s()
        if call in INTERVALS_S and key == market.key and (market.keeps_pace or market.fault_rate):
            if now_s - self._last_s.get(call, -DAY_S) < INTERVALS_S[call]:
                return self.refusal(call, 429, "")
            self._last_s[call] = now_s
        return None

    def deleted(self) -> web.Response:
        return web.json_response({"success": True})

    def user(self, request: Asked) -> web.Response:
        if self.market.user_id is None:
            return self.refusal("user", 401, "the key lacks a permission")
        return web.json_response({"id": self.market.user_id, "balance": 0, "credit": self.market.credit})

    def names(self, request: Asked) -> web.Response:
        return web.json_response({"gpu_names": [model.vast_name for model in MODELS]})

    def offers(self, request: Asked) -> web.Response:
        search, (day, passed_s) = request.body, divmod(self.market.now_s(), DAY_S)
        if self._rows_by_day[day] >= ROWS_PER_DAY:
            body = {"error": "search_quota_exceeded", "msg": "no rows are left for today", "remaining": 0}
            return web.json_response(body, status=429, headers={"Retry-After": str(round(DAY_S - passed_s))})
        # It is not known whether the rows that are asked for count, or those that are returned. This is the worse.
        rows = min(search.get("limit", 64), ROWS_MAX)
        self._rows_by_day[day] += rows
        self.market.rows_searched += rows
        found = [
            offer
            for offer in self._offers(search.get("allocated_storage", 8))
            if all(
                OPERATORS[name](offer[column], value)
                for column, tests in search.items()
                if isinstance(tests, dict)
                for name, value in tests.items()
            )
        ]
        found.sort(key=lambda offer: offer["dph_total"])
        return web.json_response({"offers": found[:rows]})

    def create(self, request: Asked) -> web.Response:
        body, ask_id = request.body, request.id
        offer = next((offer for offer in self._offers(0) if offer["id"] == ask_id), None)
        if offer is None:
            return self.refusal("create", 404, f"error 404/3603: no_such_ask {ask_id} is not available")
        if ask_id in self._held():
            return self.refusal("create", 400, "GPU conflict: these GPUs are rented")
        if self.market.has("taken", ask_id):
            return self.refusal("create", 410, f"no_such_ask {ask_id} is no longer available")
        if len(body.get("onstart", "")) > 4048:
            return self.refusal("create", 400, "onstart is too long")
        model = next(model for model in MODELS if model.vast_name == offer["gpu_name"])
        rental = self.market.rent(body.get("label", ""), model, offer["num_gpus"], body.get("price", offer["dph_base"]))
        rental.host, rental.disk_gb, rental.image = ask_id, body.get("disk", 8), body["image"]
        rental.is_stopped = body.get("price", offer["min_bid"]) < offer["min_bid"]
        if rental.image.endswith(":missing"):
            rental.failure = NO_IMAGE.format(rental.image)
        elif self.market.has("broken", ask_id):
            rental.failure = NO_CONTAINER
        # The type args keeps the image's entrypoint.
        if not rental.is_stopped and not rental.failure and body.get("runtype", "ssh") != "args":
            variables = {"CONTAINER_ID": str(rental.id), "CONTAINER_API_KEY": rental.key}
            self.market.boot(rental, ["bash", "-c", body.get("onstart", "")], variables)
        return web.json_response({"success": not rental.is_stopped, "new_contract": rental.id})

    def instances(self, request: Asked) -> web.Response:
        listed = self.market.listed()
        later = [one for one in listed if one.id > int(request.query.get("after_token", 0))]
        page = later[: min(int(request.query.get("limit", 25)), self.market.page_size)]
        columns = json.loads(request.query.get("select_cols", "[]"))
        rows = [{name: row.get(name) for name in columns or row} for row in map(self._instance, page)]
        token = str(page[-1].id) if len(later) > len(page) else None
        counts = {"instances_found": len(page), "total_instances": len(listed)}
        return web.json_response({"success": True, **counts, "next_token": token, "instances": rows})

    def delete(self, request: Asked) -> web.Response:
        rental = self.market.rentals.get(request.id)
        if rental is None:
            return web.json_response({"success": False, "error": "not_found", "msg": "Instance not found"}, status=404)
        self.market.remove(rental)
        return self.deleted()

    def _held(self) -> set[int]:
        return {rental.host for rental in list(self.market.rentals.values())}

    def _offers(self, disk_gb: float) -> list[dict[str, Any]]:
        """Those that are rented stay listed."""
        offers = []
        for host, (model, count, rank) in enumerate(
            itertools.product(MODELS, (1, 2, 4), range(self.market.hosts)), 100
        ):
            price = round(self.market.price_factor * count * model.price * (1 + rank / 50), 6)
            offer = {
                "id": host, "machine_id": host, "gpu_name": model.vast_name, "num_gpus": count,
                "gpu_ram": model.vram_gb * 1024 - 12, "cpu_cores_effective": 8.0 * count, "cpu_ram": 32768 * count,
                "dph_base": price, "dph_total": price + STORAGE_COST * disk_gb / 720, "min_bid": price / 2,
                "storage_cost": STORAGE_COST, "disk_space": 500.0, "inet_up_cost": UP_COST, "inet_down_cost": DOWN_COST,
                "cuda_max_good": 13.0 if rank else 12.2, "reliability": 0.99, "duration": 30 * 86400.0,
                "verified": True, "rentable": True, "rented": False, "geolocation": "this machine",
                "inet_down": 20.0 if host in self.market.traits["slow"] else 800.0,
            }  # fmt: skip
            offers += [] if self.market.is_sold_out else [offer]
        return offers

    def _instance(self, rental: Rental) -> dict[str, Any]:
        status = "exited" if rental.is_stopped else "loading" if rental.failure else "running"
        return {
            "id": rental.id,
            "label": rental.label or None,
            "actual_status": "unknown" if self.market.has("silent", rental.host) else status,
            "intended_status": "stopped" if rental.is_stopped else "running",
            "status_msg": rental.failure or None,
            "machine_id": rental.host,
            "dph_total": rental.price + STORAGE_COST * rental.disk_gb / 720,
        }
