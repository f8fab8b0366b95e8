"""The administration of a cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from ringraft.client.fields import fields_of, if_given
from ringraft.client.subject import Json, Subject

if TYPE_CHECKING:
    from ringraft.requests.admin import AuditNote, AuditQuery, ResetRequest, Revocation
    from ringraft.responses import admin, cluster, parts

VERSION_HEADER = "X-Ringraft-Command-Version"
"""The newest state that a client can read. It is a header because older voters refuse an unknown query parameter."""
BACKUP_LOCK_PREFIX = "ringraft-backup-"
"""A backup holds such a lock while it copies files, so that those of a run which is deleted meanwhile stay."""
BACKUP_LOCK_S = 300.0
"""The lock outlasts an election, and a backup that was killed soon stops holding files."""


class Admin(Subject):
    """Tokens, the audit log, replicated settings and backups."""

    async def whoami(self) -> cluster.Identity:
        return await self._get("/whoami")

    async def tokens(self) -> list[admin.Token]:
        return await self._all("/admin/tokens", consistency="linearizable")

    async def add_token(self, fields: Mapping[str, Any]) -> admin.TokenCreated:
        return await self._write("/admin/tokens", fields, None)

    async def revoke_token(self, token_id: str, *, workers: bool = False) -> admin.TokenRevoked:
        body = fields_of(lambda: Revocation)(token_id=token_id, workers=if_given(workers or None))
        return await self._write("/admin/tokens/revoke", body, None)

    async def confirm_tokens(self) -> admin.TokensConfirmed:
        """Accept the tokens again that a restore has suspended."""
        return await self._write("/admin/tokens/confirm", {}, None)

    async def audit(self, *, limit: int, role: str | None = None) -> parts.Page[admin.AuditEntry]:
        return await self._get("/admin/audit", **fields_of(lambda: AuditQuery)(limit=limit, role=role))

    async def note(self, action: str, detail: str) -> admin.Audited:
        return await self._write("/admin/audit", fields_of(lambda: AuditNote)(action=action, detail=detail), None)

    async def change_settings(self, settings: Mapping[str, Any]) -> Json:
        return await self._write("/admin/config", settings, None)

    async def reset_queue(self, confirm: str) -> admin.Reset:
        return await self._write("/admin/reset", fields_of(lambda: ResetRequest)(scope="queue", confirm=confirm), None)

    async def backup(
        self,
        take: Callable[[bytes], None],
        params: Mapping[str, str],
        *,
        stall_s: float,
        reads_version: int | None = None,
        start_over: Callable[[], None] | None = None,
    ) -> None:
        """Pass a backup to ``take`` in chunks. See ``Client.download``."""
        headers = {} if reads_version is None else {VERSION_HEADER: str(reads_version)}
        await self.client.download(
            "/admin/backup", take, params=params, headers=headers, stall_s=stall_s, start_over=start_over
        )
