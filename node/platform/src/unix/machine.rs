//! This machine: its name, its memory, and where a node keeps its data.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use super::access;

/// The name that the machine has in its network.
pub fn host_name() -> Option<String> {
    fs::read_to_string("/proc/sys/kernel/hostname").ok()
}

/// A value that differs after each boot; `None` where the system has none.
pub fn boot_id() -> Option<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

/// Returns the memory in bytes that this process can still allocate, within the limits of the machine and of its
/// cgroups. Allocating more gets the process killed, which could take down the seed.
pub fn free_memory() -> Option<u64> {
    let stats = fs::read_to_string("/proc/meminfo").ok()?;
    let free = stats.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.strip_suffix("kB"))?;
    let free = free.trim().parse::<u64>().ok()? * 1024;
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    Some(free_in_groups(&groups, Path::new("/sys/fs/cgroup")).map_or(free, |in_groups| in_groups.min(free)))
}

/// The free memory in the control groups that `/proc/self/cgroup` names. `None` if they have no limit.
fn free_in_groups(groups: &str, mounted: &Path) -> Option<u64> {
    let free = |line: &str| {
        let (_, line) = line.split_once(':')?;
        let (mounted, files, path) = match line.split_once(':')? {
            // Version 2.
            ("", path) => (mounted.to_owned(), ["memory.max", "memory.current", ""], path),
            // Version 1.
            ("memory", path) => {
                (mounted.join("memory"), ["memory.limit_in_bytes", "memory.usage_in_bytes", "total_"], path)
            }
            _ => return None,
        };
        // A limit also holds for the groups within. A container may see its own group only, as the outermost.
        let group = mounted.join(path.trim_start_matches('/'));
        let groups = group.ancestors().take_while(|group| group.starts_with(&mounted));
        groups.filter_map(|group| free_in_group(group, files)).min()
    };
    groups.lines().filter_map(free).min()
}

/// Returns the free memory of one control group, in bytes. `limit` and `used` are the names of the group's files with
/// those values. `prefix` precedes the keys in its `memory.stat`.
fn free_in_group(group: &Path, [limit, used, prefix]: [&str; 3]) -> Option<u64> {
    let number = |name: &str| fs::read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok();
    let stats = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
    let cached = stats.lines().filter_map(|line| {
        let (name, bytes) = line.strip_prefix(prefix)?.split_once(' ')?;
        if ["active_file", "inactive_file"].contains(&name) { bytes.parse::<u64>().ok() } else { None }
    });
    // The page cache can be reclaimed for programs.
    let used = number(used)?.saturating_sub(cached.sum());
    Some(number(limit)?.saturating_sub(used))
}

/// The data directory of the packaged service.
const SERVICE_DATA_DIR: &str = "/var/lib/updraft";

/// Returns a hint to use `sudo` if the user's `data_dir` holds no node but the system service's data directory exists.
/// Returns `None` otherwise.
pub fn sudo_hint(data_dir: &Path) -> Option<String> {
    let is_own = !access::is_root() && self::data_dir().as_deref() == Some(data_dir);
    (is_own && Path::new(SERVICE_DATA_DIR).exists())
        .then(|| format!("the node of this machine has its data in {SERVICE_DATA_DIR}: {}", access::ELEVATION_ADVICE))
}

/// The default data directory: `/var/lib/updraft` for root, else `updraft` in the user's XDG data directory.
pub fn data_dir() -> Option<PathBuf> {
    if access::is_root() {
        return Some(PathBuf::from(SERVICE_DATA_DIR));
    }
    let set = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let data = set("XDG_DATA_HOME").or_else(|| set("HOME").map(|home| home.join(".local/share")));
    data.map(|data| data.join("updraft"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_control_group_counts_and_cached_files_do_not() {
        let mounted = tempfile::tempdir().expect("a temporary directory");
        let write = |name: &str, text: &str| {
            let path = mounted.path().join(name);
            fs::create_dir_all(path.parent().expect("it has one")).expect("writable");
            fs::write(path, text).expect("writable");
        };
        let free = |groups: &str| free_in_groups(groups, mounted.path());
        write("a/memory.max", "1000\n");
        write("a/memory.current", "700\n");
        write("a/memory.stat", "anon 400\nfile 300\nactive_file 100\ninactive_file 200\n");
        write("a/b/memory.max", "max\n");
        write("a/b/memory.current", "500\n");
        assert_eq!(free("0::/a/b\n"), Some(600));
        assert_eq!(free("0::/\n"), None);
        write("memory/memory.limit_in_bytes", "900\n");
        write("memory/memory.usage_in_bytes", "500\n");
        write("memory/memory.stat", "active_file 7\ntotal_active_file 0\ntotal_inactive_file 100\n");
        // In a container the path is that of the host.
        let groups = "5:cpu,cpuacct:/docker/c\n4:memory:/docker/c\n0::/\n";
        assert_eq!(free(groups), Some(500));
    }
}
