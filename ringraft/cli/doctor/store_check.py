"""Checks the object store with this machine's settings, as a voter would use it."""

from __future__ import annotations

from ringraft.cli.doctor.finding import Finding, fail, ok, warn
from ringraft.config import Settings, aws_variables
from ringraft.data.objects.access import BadAccess, configured_access
from ringraft.data.objects.bucket import Bucket, StoreFault
from ringraft.data.objects.service import ANSWER_S

PROBE_KEY = "probe-doctor"


async def store_findings(settings: Settings) -> list[Finding]:
    """List the prefix, and write and delete one object."""
    url = settings.data.store
    if url is None or not settings.node.is_voter:
        return []
    try:
        bucket = Bucket(configured_access(settings.data, aws_variables()))
        async with bucket.within(ANSWER_S):
            await bucket.folders()
            await bucket.write(PROBE_KEY, b"probe")
            await bucket.delete([PROBE_KEY])
    except BadAccess as fault:
        return [warn("store", url, str(fault), "a voter with these settings and variables does not start")]
    except StoreFault as fault:
        return [fail("store", url, str(fault), "check data.store, data.store_endpoint and the credentials")]
    return [ok("store", url, "objects can be listed, written and deleted")]
