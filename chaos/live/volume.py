"""A loop-mounted ext4 image whose power can be cut.

A power cut is an ext4 shutdown without a journal flush. No further write reaches the image, and unsynced data is
missing at the next mount. That mount replays the journal; fsck is not run.

The mounts are in this process's private mount namespace, so none remains after the process ends.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

EXT4_IOC_SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = struct.pack("I", 2)
CLONE_NEWNS = 0x00020000
FOLDER_PREFIX = "ringraft-disk-"
VOLUME_BYTES = 64 * 1024 * 1024
"""The size of a volume. It holds a few minutes of load, and takes 40 ms to create."""
COMMAND_S = 30.0


class VolumeError(Exception):
    """This machine cannot simulate power cuts. The message says what is missing."""


def missing() -> str | None:
    """Return the reason that power cuts are unavailable, or None."""
    if os.geteuid() != 0:
        return "power cuts need root, to mount file systems"
    for command in ("mkfs.ext4", "mount", "umount"):
        if shutil.which(command) is None:
            return f"power cuts need the command {command}"
    if not Path("/dev/loop-control").exists():
        return "power cuts need loop devices, and /dev/loop-control is missing"
    return None


def run(*command: str | Path) -> None:
    """Run a command. Raises VolumeError with its stderr if it fails."""
    done = subprocess.run(
        [str(word) for word in command], capture_output=True, text=True, timeout=COMMAND_S, check=False
    )
    if done.returncode != 0:
        raise VolumeError(f"{' '.join(map(str, command))}: {done.stderr.strip() or done.returncode}")


def enter_mount_namespace() -> None:
    """Enter a private mount namespace. Call this before starting threads. Raises VolumeError."""
    reason = missing()
    if reason is not None:
        raise VolumeError(reason)
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise VolumeError(f"unshare: {os.strerror(ctypes.get_errno())}")
    run("mount", "--make-rprivate", "/")


@contextmanager
def folder() -> Iterator[Path]:
    """Yield a temporary directory for volumes, after removing those that dead processes have left."""
    base = Path(tempfile.gettempdir())
    for left in base.glob(FOLDER_PREFIX + "*"):
        owner = left.name.removeprefix(FOLDER_PREFIX).partition("-")[0]
        if owner.isdecimal() and not Path("/proc", owner).exists():
            remove_folder(left)
    path = Path(tempfile.mkdtemp(prefix=f"{FOLDER_PREFIX}{os.getpid()}-"))
    try:
        yield path
    finally:
        remove_folder(path)


def remove_folder(path: Path) -> None:
    """Unmount what is mounted below ``path``, then remove it."""
    mounts = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
    for mount in sorted((m for m in mounts if m.startswith(f"{path}/")), reverse=True):
        run("umount", "--lazy", mount)
    shutil.rmtree(path, ignore_errors=True)


class Volume:
    """One ext4 image and its mount point."""

    def __init__(self, folder: Path, name: str, size_bytes: int = VOLUME_BYTES) -> None:
        self.path = folder / name
        self._image = folder / f"{name}.img"
        self._filler = self.path / "filler"
        self._size_bytes = size_bytes
        self._is_mounted = False

    def make(self) -> None:
        """Create and mount an empty file system, replacing any previous one."""
        self.unmount()
        self.path.mkdir(exist_ok=True)
        self._image.unlink(missing_ok=True)
        with self._image.open("wb") as image:
            image.truncate(self._size_bytes)
        run("mkfs.ext4", "-q", "-F", self._image)
        self.mount()

    def mount(self) -> None:
        """Mount the image, as after a reboot."""
        run("mount", "-o", "loop,errors=remount-ro", self._image, self.path)
        self._is_mounted = True

    def cut(self) -> None:
        """Cut the power: unsynced data is lost, and all writes fail until the next mount.

        Kill the processes on the volume just before this call. An fsync in progress during the shutdown can report
        success for lost data, which a process on a machine without power could never acknowledge.
        """
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            assert os.fstat(descriptor).st_dev != os.stat(self.path.parent).st_dev, "the volume is not mounted"
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH)
        finally:
            os.close(descriptor)

    def fail(self) -> None:
        """Trigger an ext4 error, which makes the file system read-only, including its open files.

        Linux treats a failing disk in the same way. Unsynced data may be missing at the next mount.
        """
        mounts = [line.split()[:2] for line in Path("/proc/self/mounts").read_text().splitlines()]
        device = next(Path(source).name for source, path in mounts if path == str(self.path))
        Path(f"/sys/fs/ext4/{device}/trigger_fs_error").write_text("1")

    def is_read_only(self) -> bool:
        """Return whether writes fail because of a file system error."""
        try:
            self._filler.touch()
        except OSError as error:
            return error.errno == errno.EROFS
        return False

    def is_dead(self) -> bool:
        """Return whether writes fail because the power is cut."""
        try:
            self._filler.touch()
        except OSError as error:
            return error.errno == errno.EIO
        return False

    def fill(self) -> None:
        """Allocate all free space."""
        with self._filler.open("ab") as filler:
            for bits in range(26, 8, -1):
                with contextlib.suppress(OSError):
                    while True:
                        size = filler.seek(0, os.SEEK_END)
                        os.posix_fallocate(filler.fileno(), size, 1 << bits)

    def free(self) -> None:
        """Free the space that ``fill`` allocated."""
        self._filler.unlink(missing_ok=True)

    def unmount(self) -> None:
        """Unmount the volume. No file on it may be open."""
        if self._is_mounted:
            run("umount", self.path)
            self._is_mounted = False
