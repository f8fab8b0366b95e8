"""Checks the object store with this machine's settings, as a voter would use it."""

from __future__ import annotations

import secrets

from ringraft.base.clock import wall_s
from ringraft.cli.doctor.finding import Finding, fail, ok, warn
from ringraft.config import Settings, aws_variables
from ringraft.data.objects.access import BadAccess, configured_access
from ringraft.data.objects.bucket import Bucket, StoreFault
from ringraft.data.objects.service import ANSWER_S
from ringraft.data.objects.trial import KEEPS_VERSIONS, TRIAL_S, VERSIONS_FIX, keeps_versions, try_everything

PROBE_KEY = "trial-doctor"


async def store_findings(settings: Settings) -> list[Finding]:
    """Send every kind of request that real work sends."""
    url = settings.data.store
    if url is None or not settings.node.is_voter:
        return []
    try:
        bucket = Bucket(configured_access(settings.data, aws_variables()))
        async with bucket.within(ANSWER_S):
            await bucket.folders()
        await try_everything(bucket, f"{PROBE_KEY}-{secrets.token_hex(4)}")
        async with bucket.within(TRIAL_S):
            if await keeps_versions(bucket, wall_s()):
                return [warn("store", url, f"the bucket {KEEPS_VERSIONS}", VERSIONS_FIX)]
    except BadAccess as fault:
        return [warn("store", url, str(fault), "a voter with these settings and variables does not start")]
    except StoreFault as fault:
        return [fail("store", url, str(fault), "check data.store, data.store_endpoint and the credentials")]
    return [ok("store", url, "objects can be listed, uploaded, copied, downloaded and deleted")]
