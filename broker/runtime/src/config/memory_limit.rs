//! How much memory this process may use, from which the default of `memory_bytes` is derived.

use std::{fs, path::Path};

use crate::platform;

/// The budget is this fraction of the limit. A cgroup is also charged for the page cache, for socket buffers and for memory
/// that the allocator has not returned.
const BUDGET_DIVISOR: u64 = 4;
/// The lower bound of the setting.
const BUDGET_BYTES_MIN: u64 = 32 << 20;
const MIB: u64 = 1 << 20;

/// A quarter of the lowest limit among the process's cgroups and the machine's memory, in whole MiB.
pub(super) fn default_budget_bytes() -> u64 {
    let machine_bytes = platform::machine_memory_bytes();
    // Without the file there are no cgroups.
    let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup_bytes = cgroup_limit_bytes(&membership, Path::new("/sys/fs/cgroup"));
    let limit_bytes = cgroup_bytes.map_or(machine_bytes, |bytes| bytes.min(machine_bytes));
    (limit_bytes / BUDGET_DIVISOR / MIB * MIB).max(BUDGET_BYTES_MIN)
}

/// The lowest memory limit of a cgroup in `membership` (the format of `/proc/self/cgroup`) or of one of its ancestors.
///
/// A container may see the host's path while only its own cgroup is mounted, at the root. Directories that do not exist are
/// therefore skipped.
fn cgroup_limit_bytes(membership: &str, mount: &Path) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, files) = match controllers {
            "" => (mount.to_owned(), &["memory.max", "memory.high"][..]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (mount.join("memory"), &["memory.limit_in_bytes"][..])
            }
            _ => return None,
        };
        let directories = Path::new(path.trim_start_matches('/')).ancestors();
        let files = directories.flat_map(|directory| files.iter().map(|file| directory.join(file)));
        // `max` means no limit, and is not a number.
        files.filter_map(|file| fs::read_to_string(root.join(file)).ok()?.trim().parse().ok()).min()
    };
    membership.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (path, content) in files {
            let path = mount.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{content}\n")).unwrap();
        }
        cgroup_limit_bytes(membership, mount.path())
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_counts() {
        let files = [("a/b/memory.max", "max"), ("a/memory.max", "700"), ("c/memory.max", "1")];
        assert_eq!(limit("0::/a/b\n", &files), Some(700));
        assert_eq!(limit("0::/a/b\n", &files[..1]), None);
        assert_eq!(limit("0::/\n", &[("memory.max", "900"), ("memory.high", "800")]), Some(800));
    }

    #[test]
    fn a_container_with_cgroup_v1_sees_the_path_on_the_host() {
        let files = [("memory/memory.limit_in_bytes", "512")];
        assert_eq!(limit("5:cpu:/other\n4:memory:/docker/abc\n0::/\n", &files), Some(512));
    }
}
