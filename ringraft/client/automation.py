"""Campaigns and schedules, which add work items by themselves."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ringraft.client.fields import fields_of
from ringraft.client.subject import Subject, given, part

if TYPE_CHECKING:
    from ringraft.requests.campaigns import NewCampaign, NewTarget
    from ringraft.requests.schedules import NewSchedule
    from ringraft.responses import scheduling


class Campaigns(Subject):
    """A campaign creates an item whenever a worker asks for work, until it reaches a target."""

    async def create(
        self, work_type: str, config: Mapping[str, Any] | None = None, *, key: str | None = None, **fields: Any
    ) -> scheduling.CampaignCreated:
        """The fields are those of ``POST /campaigns``, such as ``target``. Returns the ``campaign_id``."""
        body = fields_of(lambda: NewCampaign)(work_type=work_type, config=dict(config or {}), **given(**fields))
        return await self._write("/campaigns", body, key)

    async def all(self) -> list[scheduling.Campaign]:
        return await self._all("/campaigns")

    async def get(self, campaign_id: str) -> scheduling.Campaign:
        return await self._get(f"/campaigns/{part(campaign_id)}")

    async def pause(self, campaign_id: str, *, key: str | None = None) -> scheduling.CampaignChanged:
        """Stop creating items. Running items continue."""
        return await self._write(f"/campaigns/{part(campaign_id)}/pause", None, key)

    async def resume(self, campaign_id: str, *, key: str | None = None) -> scheduling.CampaignChanged:
        return await self._write(f"/campaigns/{part(campaign_id)}/resume", None, key)

    async def cancel(self, campaign_id: str, *, key: str | None = None) -> scheduling.CampaignChanged:
        """Cancel it and its unfinished items."""
        return await self._write(f"/campaigns/{part(campaign_id)}/cancel", None, key)

    async def set_target(
        self, campaign_id: str, target: int | None, *, key: str | None = None
    ) -> scheduling.CampaignChanged:
        """None removes the target."""
        body = fields_of(lambda: NewTarget)(target=target)
        return await self._write(f"/campaigns/{part(campaign_id)}/target", body, key)


class Schedules(Subject):
    """A schedule adds an item by cron or at an interval."""

    async def create(
        self, item: Mapping[str, Any], *, key: str | None = None, **fields: Any
    ) -> scheduling.ScheduleCreated:
        """The fields are those of ``POST /schedules``, such as ``cron`` or ``every_s``. Returns the ``schedule_id``."""
        body = fields_of(lambda: NewSchedule)(**given(**fields), item=dict(item))
        return await self._write("/schedules", body, key)

    async def all(self) -> list[scheduling.Schedule]:
        return await self._all("/schedules")

    async def get(self, schedule_id: str) -> scheduling.Schedule:
        return await self._get(f"/schedules/{part(schedule_id)}")

    async def pause(self, schedule_id: str, *, key: str | None = None) -> scheduling.ScheduleChanged:
        return await self._write(f"/schedules/{part(schedule_id)}/pause", None, key)

    async def resume(self, schedule_id: str, *, key: str | None = None) -> scheduling.ScheduleChanged:
        return await self._write(f"/schedules/{part(schedule_id)}/resume", None, key)

    async def run(self, schedule_id: str, *, key: str | None = None) -> scheduling.ScheduleChanged:
        """Add its item now."""
        return await self._write(f"/schedules/{part(schedule_id)}/run", None, key)

    async def delete(self, schedule_id: str, *, key: str | None = None) -> scheduling.ScheduleChanged:
        """The items that it added remain."""
        return await self._write(f"/schedules/{part(schedule_id)}", None, key, method="DELETE")
