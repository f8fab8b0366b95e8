"""The routes of Vast.ai that ringraft calls."""

from __future__ import annotations

import itertools
import json
import operator
from collections.abc import Callable
from typing import Any

from aiohttp import web

from chaos.providers.market import MODELS, Market, Rental

HOSTS = 12
"""For each model and number of GPUs. Each is dearer than the one before, and the first has an old driver."""
STORAGE_COST = 0.18
OPERATORS: dict[str, Callable[[Any, Any], bool]] = {
    "eq": operator.eq, "gte": operator.ge, "lte": operator.le, "in": lambda value, values: value in values,
}  # fmt: skip


class VastRoutes:
    """An offer is one whole host, and its id is the host's."""

    def __init__(self, market: Market) -> None:
        self.market = market
        self.routes = [
            ("user", web.get("/api/v0/users/current", self.user)),
            ("names", web.get("/api/v0/gpu_names/unique/", self.names)),
            ("offers", web.post("/api/v0/bundles/", self.offers)),
            ("create", web.put(r"/api/v0/asks/{id:\d+}/", self.create)),
            ("list", web.get("/api/v1/instances/", self.instances)),
            ("delete", web.delete(r"/api/v0/instances/{id:\d+}/", self.delete)),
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

    def deleted(self) -> web.Response:
        return web.json_response({"success": True})

    async def user(self, request: web.Request) -> web.Response:
        if self.market.user_id is None:
            return self.refusal("user", 401, "the key lacks a permission")
        return web.json_response({"id": self.market.user_id})

    async def names(self, request: web.Request) -> web.Response:
        return web.json_response({"gpu_names": [model.vast_name for model in MODELS]})

    async def offers(self, request: web.Request) -> web.Response:
        search = await request.json()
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
        return web.json_response({"offers": found[: search.get("limit", 64)]})

    async def create(self, request: web.Request) -> web.Response:
        body, ask_id = await request.json(), int(request.match_info["id"])
        offer = next((offer for offer in self._offers(0) if offer["id"] == ask_id), None)
        if offer is None:
            return self.refusal("create", 404, f"error 404/3603: no_such_ask {ask_id} is not available")
        if len(body.get("onstart", "")) > 4048:
            return self.refusal("create", 400, "onstart is too long")
        model = next(model for model in MODELS if model.vast_name == offer["gpu_name"])
        rental = self.market.rent(body.get("label", ""), model, offer["num_gpus"], body.get("price", offer["dph_base"]))
        rental.host, rental.disk_gb, rental.image = ask_id, body.get("disk", 8), body["image"]
        rental.is_stopped = body.get("price", offer["min_bid"]) < offer["min_bid"]
        # The type args keeps the image's entrypoint.
        if not rental.is_stopped and body.get("runtype", "ssh") != "args":
            variables = {"CONTAINER_ID": str(rental.id), "CONTAINER_API_KEY": rental.key}
            self.market.boot(rental, ["bash", "-c", body.get("onstart", "")], variables)
        return web.json_response({"success": not rental.is_stopped, "new_contract": rental.id})

    async def instances(self, request: web.Request) -> web.Response:
        listed = self.market.listed()
        later = [one for one in listed if one.id > int(request.query.get("after_token", 0))]
        page = later[: min(int(request.query.get("limit", 25)), self.market.page_size)]
        columns = json.loads(request.query.get("select_cols", "[]"))
        rows = [{name: row.get(name) for name in columns or row} for row in map(_instance, page)]
        token = str(page[-1].id) if len(later) > len(page) else None
        counts = {"instances_found": len(page), "total_instances": len(listed)}
        return web.json_response({"success": True, **counts, "next_token": token, "instances": rows})

    async def delete(self, request: web.Request) -> web.Response:
        rental = self.market.rentals.get(int(request.match_info["id"]))
        if rental is None:
            return web.json_response({"success": False, "error": "not_found", "msg": "Instance not found"}, status=404)
        self.market.remove(rental)
        return self.deleted()

    def _offers(self, disk_gb: float) -> list[dict[str, Any]]:
        taken = {rental.host for rental in list(self.market.rentals.values())}
        offers = []
        for host, (model, count, rank) in enumerate(itertools.product(MODELS, (1, 2, 4), range(HOSTS)), 100):
            price = round(self.market.price_factor * count * model.price * (1 + rank / 50), 6)
            offer = {
                "id": host, "machine_id": host, "gpu_name": model.vast_name, "num_gpus": count,
                "gpu_ram": model.vram_gb * 1024 - 12, "cpu_cores_effective": 8.0 * count, "cpu_ram": 32768 * count,
                "dph_base": price, "dph_total": price + STORAGE_COST * disk_gb / 720, "min_bid": price / 2,
                "storage_cost": STORAGE_COST, "disk_space": 500.0, "inet_up_cost": 0.004, "inet_down_cost": 0.004,
                "cuda_max_good": 13.0 if rank else 12.2, "reliability": 0.99, "duration": 30 * 86400.0,
                "verified": True, "rentable": True, "rented": False, "geolocation": "this machine",
            }  # fmt: skip
            offers += [] if host in taken or self.market.is_sold_out else [offer]
        return offers


def _instance(rental: Rental) -> dict[str, Any]:
    return {
        "id": rental.id,
        "label": rental.label or None,
        "actual_status": "exited" if rental.is_stopped else "running",
        "intended_status": "stopped" if rental.is_stopped else "running",
        "status_msg": None,
        "machine_id": rental.host,
        "dph_total": rental.price + STORAGE_COST * rental.disk_gb / 720,
    }
