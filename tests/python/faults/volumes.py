"""File systems in image files, which can lose power or return read errors. They need root."""

import fcntl
import mmap
import os
import struct
from collections.abc import Iterable
from pathlib import Path

from local_cluster import Failure, run

BLOCK_BYTES = 4096
IMAGE_BYTES = 2 << 30
FS_IOC_SHUTDOWN, SHUTDOWN_NOLOGFLUSH = 0x8004587D, 2
MOUNT_OPTIONS = {
    # Only an fsync commits the file system's journal.
    "ext4": "loop,commit=600,noauto_da_alloc",
    "xfs": "loop",
    # Small files get a data block too.
    "btrfs": "loop,max_inline=0",
}


class Volume:
    """A new file system, mounted on a directory. The image is stored beside that directory."""

    def __init__(self, mount_point: Path, file_system: str) -> None:
        self.mount_point, self.file_system = mount_point, file_system
        self.image = mount_point.with_suffix(".img")
        with self.image.open("wb") as file:
            file.truncate(IMAGE_BYTES)
        run(f"mkfs.{file_system}", "-q", self.image)
        self.mount()

    def mount(self) -> None:
        run("mount", "-t", self.file_system, "-o", MOUNT_OPTIONS[self.file_system], self.image, self.mount_point)

    def unmount(self) -> None:
        run("umount", self.mount_point)

    def remount(self) -> None:
        self.unmount()
        self.mount()

    def cut_power(self) -> None:
        """Shuts the file system down without writing its journal or its dirty pages. Call `remount` afterwards."""
        descriptor = os.open(self.mount_point, os.O_RDONLY)
        try:
            device = os.fstat(descriptor).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            if not backing.exists() or not self.image.samefile(backing.read_text().strip()):
                raise Failure(f"{self.mount_point} is not the test's own file system")
            fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, struct.pack("I", SHUTDOWN_NOLOGFLUSH))
        finally:
            os.close(descriptor)

    def make_unreadable(self, places: Iterable[tuple[Path, int]]) -> None:
        """Makes reads of the block at each position fail with EIO, until the whole block is rewritten.

        Btrfs reports a wrong checksum in this way. Each block is filled with a marker, by which it is found in the image.
        """
        assert self.file_system == "btrfs"
        marker, blocks = os.urandom(16), [(path, position - position % BLOCK_BYTES) for path, position in places]
        for path, start in blocks:
            with path.open("r+b") as file:
                file.seek(start)
                file.write(marker)
        self.unmount()
        with self.image.open("r+b") as file, mmap.mmap(file.fileno(), 0) as image:
            for start, end in allocated_ranges(file.fileno()):
                while (found := image.find(marker, start, end)) >= 0:
                    image[found] ^= 1
        self.mount()
        for path, start in blocks:
            with path.open("rb") as reader:
                try:
                    os.pread(reader.fileno(), 1, start)
                except OSError:
                    continue
            raise Failure(f"{path} is still readable at {start}")


def allocated_ranges(descriptor: int) -> list[tuple[int, int]]:
    ranges: list[tuple[int, int]] = []
    end = 0
    while True:
        try:
            start = os.lseek(descriptor, end, os.SEEK_DATA)
        except OSError:  # There is no more data.
            return ranges
        end = os.lseek(descriptor, start, os.SEEK_HOLE)
        ranges.append((start, end))
