"""Runs a command as systemd runs a service: keeps the sockets that it hands over, and starts it again
with them whenever it ends, until SIGTERM. Writes the process id of the command to the file PIDFILE.
"""
import array, ctypes, os, select, signal, socket, sys

PR_SET_PDEATHSIG = 1

pidfile, *command = sys.argv[1:]
path = pidfile + ".notify"
manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
manager.bind(path)
manager.setblocking(False)
store, running = {}, None


def read():
    """Takes in what the command has said so far."""
    while True:
        try:
            message, control, _, _ = manager.recvmsg(4096, socket.CMSG_SPACE(4 * 16))
        except BlockingIOError:
            return
        fields = dict(line.split("=", 1) for line in message.decode().splitlines())
        fds = array.array("i")
        for level, kind, data in control:
            if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
                fds.frombytes(data)
        if "FDSTORE" in fields:
            store.setdefault(fields["FDNAME"], []).extend(fds)
        if "FDSTOREREMOVE" in fields:
            for fd in store.pop(fields["FDNAME"], []):
                os.close(fd)


def end(*_):
    os.kill(running, signal.SIGTERM)
    os.waitpid(running, 0)
    sys.exit(0)


signal.signal(signal.SIGTERM, end)
while True:
    passed = [(name, fd) for name, fds in store.items() for fd in fds]
    running = os.fork()
    if running == 0:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        # A test that fails kills this program, and the command must not stay behind.
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        # Out of the way first: the numbers from 3 on may be taken by sockets that move there.
        high = [os.dup2(fd, 500 + i) for i, (_, fd) in enumerate(passed)]
        for i, fd in enumerate(high):
            os.dup2(fd, 3 + i, inheritable=True)
            os.close(fd)
        os.environ.update(NOTIFY_SOCKET=path, FDSTORE="1024", LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(len(passed)),
                          LISTEN_FDNAMES=":".join(name for name, _ in passed))
        os.execvp(command[0], command)
    with open(pidfile + ".new", "w") as f:
        f.write(str(running))
    os.rename(pidfile + ".new", pidfile)
    exited = os.pidfd_open(running)
    while exited not in select.select([manager, exited], [], [])[0]:
        read()
    os.close(exited)
    os.waitpid(running, 0)
    read()
