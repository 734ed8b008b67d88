"""The block device under the brokers: its write counter, cgroups that count and cap writes, and a volume with a limit."""

import contextlib
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from host import CLONE_NEWNS, LIBC, BenchmarkError, run_tool, unshare

CGROUPS = Path("/sys/fs/cgroup")
PROBE_MB = 20


def sync_filesystem(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        if LIBC.syncfs(descriptor):
            raise BenchmarkError(f"syncfs failed on {directory}")
    finally:
        os.close(descriptor)


def evict(directory: Path) -> None:
    """Removes the files from the page cache, as a restart of the machine does."""
    sync_filesystem(directory)
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@dataclass(frozen=True)
class Device:
    """A whole block device. cgroups cannot throttle a partition."""

    sysfs: Path

    @staticmethod
    def holding(directory: Path) -> Device | None:
        """None for filesystems that name no block device, such as tmpfs, overlayfs and Btrfs."""
        number = directory.stat().st_dev
        sysfs = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
        if not sysfs.exists():
            return None
        return Device(sysfs.parent if (sysfs / "partition").exists() else sysfs)

    def number(self) -> str:
        return (self.sysfs / "dev").read_text().strip()

    def written_bytes(self) -> int:
        """From all processes and the kernel."""
        return int((self.sysfs / "stat").read_text().split()[6]) * 512


@dataclass(frozen=True)
class IoCgroup:
    path: Path
    version: int
    device: str

    def add(self, pid: int) -> None:
        (self.path / "cgroup.procs").write_text(str(pid))

    def cap(self, iops: int | None) -> None:
        if self.version == 1:
            (self.path / "blkio.throttle.write_iops_device").write_text(f"{self.device} {iops or 0}")
        else:
            (self.path / "io.max").write_text(f"{self.device} wiops={iops or 'max'}")

    def cap_bandwidth(self, mb_per_s: int | None) -> None:
        rate = (mb_per_s or 0) * 10**6
        if self.version == 1:
            (self.path / "blkio.throttle.write_bps_device").write_text(f"{self.device} {rate}")
        else:
            (self.path / "io.max").write_text(f"{self.device} wbps={rate or 'max'}")

    def enter(self) -> list[str]:
        """The prefix that runs a command in this cgroup."""
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.path / "cgroup.procs")]

    def writes(self) -> int:
        """Write operations charged to this cgroup, which are the ones that its cap throttles."""
        name, label = ("blkio.throttle.io_serviced", "Write ") if self.version == 1 else ("io.stat", "wios=")
        for line in (self.path / name).read_text().splitlines():
            if line.startswith(f"{self.device} ") and label in line:
                return int(line.partition(label)[2].split()[0])
        return 0


@contextlib.contextmanager
def io_cgroup(name: str, device: Device | None) -> Iterator[IoCgroup]:
    """Creates a cgroup, or takes over the one that a killed run left, and removes it afterwards."""
    if device is None:
        raise BenchmarkError("--dir is not on a block device; choose a directory on ext4 or XFS")
    controllers = CGROUPS / "cgroup.subtree_control"
    if (CGROUPS / "blkio/cgroup.procs").exists():
        cgroup = IoCgroup(CGROUPS / "blkio" / name, 1, device.number())
    elif controllers.exists() and "io" in controllers.read_text().split():
        cgroup = IoCgroup(CGROUPS / name, 2, device.number())
    else:
        raise BenchmarkError(f"cgroup v1's blkio is not mounted, and {controllers} does not enable the io controller")
    try:
        cgroup.path.mkdir(exist_ok=True)
    except OSError as error:
        raise BenchmarkError(f"cannot create {cgroup.path}: {error.strerror}; run as root") from error
    try:
        try:
            # Recent kernels count a device's I/O for cgroup v1 only after a limit was first written.
            cgroup.cap(None)
        except OSError as error:
            raise BenchmarkError(f"cannot throttle device {cgroup.device} in {cgroup.path}: {error.strerror}") from error
        yield cgroup
    finally:
        cgroup.path.rmdir()


@dataclass(frozen=True)
class Volume:
    """A file system on its own device, whose bandwidth can be limited for the processes in `cgroup`."""

    directory: Path
    cgroup: IoCgroup

    @contextlib.contextmanager
    def limited(self, mb_per_s: int) -> Iterator[None]:
        try:
            self.cgroup.cap_bandwidth(mb_per_s)
            yield
        finally:
            self.cgroup.cap_bandwidth(None)

    def probe(self) -> None:
        """Verifies that the limit applies to background writeback, without which it would not bind Kafka."""
        file = self.directory / "probe"
        with self.limited(PROBE_MB):
            started = time.monotonic()
            run_tool([*self.cgroup.enter(), "dd", "if=/dev/zero", f"of={file}", "bs=1MB", f"count={PROBE_MB}"])
            sync_filesystem(self.directory)
            seconds = time.monotonic() - started
        file.unlink()
        if seconds < 0.7:
            raise BenchmarkError(f"{self.cgroup.path} allowed {PROBE_MB / seconds:.0f} MB/s under a limit of {PROBE_MB}")


@contextlib.contextmanager
def loop_volume(parent: Path, gib: int) -> Iterator[Volume]:
    """Mounts a new ext4 in a mount namespace of this process, so that even a killed run leaves no device behind."""
    unshare(CLONE_NEWNS)
    image, directory = parent / "volume.img", parent / "volume"
    directory.mkdir(exist_ok=True)
    run_tool(["mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0", image, f"{gib}G"])
    run_tool(["mount", "-o", "loop", image, directory])
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(run_tool, ["umount", directory])
        device = Device.holding(directory)
        assert device
        run_tool(["losetup", "--direct-io=on", f"/dev/{device.sysfs.name}"])
        cgroup = cleanup.enter_context(io_cgroup(parent.name, device))
        # Version 1 charges writeback to the root cgroup. A limit there applies only to this device.
        volume = Volume(directory, replace(cgroup, path=cgroup.path.parent) if cgroup.version == 1 else cgroup)
        volume.probe()
        yield volume
