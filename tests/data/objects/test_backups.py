"""Reading a backup's list of parts."""

import pytest

from ringraft.data.objects import backups
from ringraft.data.objects.bucket import NoSuchKey


class DeletedAfterOneRead:
    async def read_range(self, key, offset, length):
        return backups.LIST_MAGIC

    async def read(self, key):
        return None

    async def chunks(self, key):
        raise NoSuchKey(key)
        yield


async def test_a_backup_that_the_leader_deletes_while_it_is_read_is_not_called_damaged():
    with pytest.raises(NoSuchKey):
        await backups.read_parts(DeletedAfterOneRead(), backups.new_backup("folder", 0))
