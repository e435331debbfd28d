//! Reads how much memory the process may use: that of the machine, or the lowest limit of its cgroups.

use std::fs::read_to_string;
use std::path::Path;

/// `None` if neither `/proc` nor a cgroup has a figure. The fallback has none.
pub fn limit() -> Option<u64> {
    if crate::uses_linux_calls() { limit_below(Path::new("/")) } else { None }
}

/// `root` is the root of the file system.
fn limit_below(root: &Path) -> Option<u64> {
    let memberships = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = memberships.lines().filter_map(|line| cgroup_limit(&root.join("sys/fs/cgroup"), line));
    limits.chain(physical(root)).min()
}

fn physical(root: &Path) -> Option<u64> {
    let text = read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim_end_matches("kB").trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// `line` is `ID:CONTROLLERS:PATH`, without controllers in cgroup v2. Source: cgroups(7).
///
/// The limit of every ancestor applies too. A container may see its own cgroup as the root, under a path that does not
/// exist there.
fn cgroup_limit(mount: &Path, line: &str) -> Option<u64> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let (hierarchy, files) = match controllers {
        "" => (mount.to_owned(), &["memory.max", "memory.high"][..]),
        _ if controllers.split(',').any(|name| name == "memory") => {
            (mount.join("memory"), &["memory.limit_in_bytes"][..])
        }
        _ => return None,
    };
    let cgroups = Path::new(path.trim_start_matches('/')).ancestors().map(|cgroup| hierarchy.join(cgroup));
    let paths = cgroups.flat_map(|cgroup| files.iter().map(move |file| cgroup.join(file)));
    // A cgroup without a limit says "max".
    paths.filter_map(|path| read_to_string(path).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(membership: &str, cgroup_files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().expect("create temp dir");
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("create directory");
            std::fs::write(path, text).expect("write file");
        };
        write("proc/meminfo", "MemTotal:        4000 kB\nMemFree:  1 kB\n");
        write("proc/self/cgroup", membership);
        cgroup_files.iter().for_each(|(path, text)| write(&format!("sys/fs/cgroup/{path}"), text));
        limit_below(root.path())
    }

    #[test]
    fn lowest_limit_applies() {
        assert_eq!(limit_with("0::/a/b\n", &[("a/b/memory.max", "max\n")]), Some(4_096_000));
        assert_eq!(limit_with("0::/a/b\n", &[("a/b/memory.max", "900\n"), ("a/memory.high", "700\n")]), Some(700));
        assert_eq!(
            limit_with("0::/a\n", &[("other/memory.max", "1\n"), ("a/memory.max", "9000000\n")]),
            Some(4_096_000)
        );
    }

    #[test]
    fn container_finds_its_limit_at_the_root() {
        assert_eq!(limit_with("0::/\n", &[("memory.max", "500\n")]), Some(500));
        let version_1 = "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n";
        assert_eq!(limit_with(version_1, &[("memory/memory.limit_in_bytes", "600\n")]), Some(600));
    }
}
