"""The only part of the sandbox that runs as the machine's root. `enter` starts it in a private mount namespace.

isolate.py WORK NAME=DIRECTORY... -- UNITTEST_ARGUMENT...
"""

import os
import subprocess
import sys
from pathlib import Path

# Never map root to root: the kubelet could then change the machine's sysctls and cgroups.
FIRST_ID = 200000
ID_MAP = f"0 {FIRST_ID} 65536"
TIME_LIMIT_S = 3600
# The shell reports that the user namespace exists, and waits for its ids. Its `exec` then gains the capabilities.
# The kernel ends every process of the PID namespace together with the first, tini.
ENTER = """
echo && read -r _ && exec setpriv --pdeathsig KILL \
  unshare --mount --net --pid --ipc --uts --cgroup --fork --kill-child --mount-proc \
  tini -- python3 -uB -c 'import sandbox; sandbox.main()' "$@" </dev/null >&2
"""


def main() -> None:
    work = Path(sys.argv[1])
    separator = sys.argv.index("--")
    os.umask(0o022)
    os.chown(work, FIRST_ID, FIRST_ID)
    work.chmod(0o755)
    # The unprivileged user may be unable to enter the parents of these directories.
    for name, directory in (argument.split("=", 1) for argument in sys.argv[2:separator]):
        subprocess.run(["mount", "--mkdir", "--bind", "--read-only", directory, work / name], check=True)
    environment = {
        "HOME": str(work),
        "GIT_DIR": f"{work}/git",
        "PATH": f"{work}/runtime/usr/sbin:{work}/runtime/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "PYTHONPATH": "tests/sandbox:tests/support/python",
    }
    child = subprocess.Popen(
        ["unshare", "--user", "sh", "-c", ENTER, "sh", *sys.argv[separator + 1 :]],
        user=FIRST_ID,
        group=FIRST_ID,
        extra_groups=[],
        cwd=work / "source",
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    try:
        if not child.stdout.readline():
            sys.exit("error: no user namespace was created: use a machine that allows them to unprivileged users")
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{child.pid}/{name}").write_text(ID_MAP)
        child.communicate(b"\n", timeout=TIME_LIMIT_S)
    finally:
        child.kill()
    sys.exit(child.returncode)


if __name__ == "__main__":
    main()
