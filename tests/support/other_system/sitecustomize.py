"""Makes Python on Linux resemble macOS or Windows, by hiding the modules and calls that they lack.

Put this directory on PYTHONPATH, and set OTHER_SYSTEM to `darwin` or `win32`; child processes
inherit both. Sockets and event loops remain those of Linux.
"""

import asyncio
import ctypes  # noqa: F401 (before the platform changes)
import errno
import fcntl
import importlib
import os
import select
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import time
from functools import partial
from types import ModuleType

LINUX_ONLY = {
    os: """fdatasync sched_getaffinity sched_setaffinity pidfd_open pipe2 posix_fadvise eventfd
        posix_fallocate memfd_create getresuid setresuid setresgid getxattr setxattr listxattr
        unshare setns waitid O_PATH O_TMPFILE O_DIRECT O_NOATIME""",
    select: "epoll POLLRDHUP",
    selectors: "EpollSelector",
    signal: "SIGRTMIN SIGRTMAX SIGPWR SIGSTKFLT sigtimedwait sigwaitinfo pidfd_send_signal",
    socket: """AF_NETLINK AF_PACKET SO_PEERCRED SO_PASSCRED SO_BINDTODEVICE SOCK_CLOEXEC TCP_CORK
        SOCK_NONBLOCK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT""",
    fcntl: "F_GETPIPE_SZ F_SETPIPE_SZ",
    time: "CLOCK_BOOTTIME",
}
UNIX_ONLY = {
    os: """fork register_at_fork uname getuid geteuid getgid getegid getpgrp tcgetpgrp killpg setsid
        pread pwrite statvfs fchmod fchown chown sysconf getloadavg environb set_blocking mkfifo
        O_CLOEXEC O_DIRECTORY O_NOCTTY O_NOFOLLOW O_NONBLOCK""",
    select: "poll POLLIN POLLOUT POLLHUP",
    signal: """SIGALRM SIGBUS SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGQUIT SIGSTOP SIGTSTP SIGUSR1
        SIGUSR2 SIGWINCH pthread_sigmask setitimer siginterrupt""",
    socket: "AF_UNIX MSG_DONTWAIT SO_REUSEPORT",
    time: "clock_gettime tzset",
}
UNIX_MODULES = "fcntl grp pty pwd readline resource termios tty uvloop".split()
F_FULLFSYNC = 51


def hide(attributes):
    for module, names in attributes.items():
        for name in names.split():
            vars(module).pop(name, None)


def reject_linux_resources(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        if str(arguments[0]).startswith(("/proc", "/sys")):
            # `glob` has already seen that the directory exists, and tolerates only that error.
            number = errno.EACCES if event == "os.scandir" else errno.ENOENT
            raise OSError(number, os.strerror(number), arguments[0])
    elif event == "socket.bind" and isinstance(arguments[1], tuple):
        if str(arguments[1][0]).startswith("127.") and arguments[1][0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


def reuse_addresses(event, arguments):
    """Windows binds a port with lingering connections without being asked to."""
    if event == "socket.bind":
        arguments[0].setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def fcntl_of_macos(real, handle, command, *arguments):
    return os.fsync(handle) if command == F_FULLFSYNC else real(handle, command, *arguments)


def imitate(platform):
    hide(LINUX_ONLY)
    os.process_cpu_count = os.cpu_count  # the version for Linux calls sched_getaffinity
    sys.addaudithook(reject_linux_resources)
    if platform == "darwin":
        selectors.DefaultSelector = selectors.PollSelector
        fcntl.F_FULLFSYNC = F_FULLFSYNC
        fcntl.fcntl = partial(fcntl_of_macos, fcntl.fcntl)
    else:
        # These parts of the standard library have other implementations on Windows.
        for name in ("getpass", "logging", "random", "concurrent.futures.thread"):
            importlib.import_module(name)
        socket.socketpair = partial(socket.socketpair, socket.AF_UNIX)
        selectors.DefaultSelector = selectors.SelectSelector
        del asyncio.SelectorEventLoop.add_signal_handler
        del asyncio.SelectorEventLoop.remove_signal_handler
        sys.addaudithook(reuse_addresses)
        # The version of rmtree for Unix needs O_NONBLOCK. Python selects it at import time.
        shutil._use_fd_functions = False
        shutil._rmtree_impl = shutil._rmtree_unsafe
        subprocess.Popen.kill = subprocess.Popen.terminate
        hide(UNIX_ONLY)
        sys.modules.update(dict.fromkeys(UNIX_MODULES))
    # Other packages would load libraries that Linux does not have.
    real, sys.platform = sys.platform, platform
    sys.modules["msvcrt"] = ModuleType("msvcrt")  # only real consoles and locks use it
    system = importlib.import_module("kvraft.lib.system")
    del sys.modules["msvcrt"]
    sys.platform = real
    system.CAN_RESERVE_PORTS = True  # or a concurrent test could take the port of a killed member


imitate(os.environ["OTHER_SYSTEM"])
