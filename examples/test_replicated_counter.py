import socket
import sys
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE, Popen

PROGRAM = Path(__file__).with_name("replicated_counter.py")


def request_id(process):
    print(file=process.stdin, flush=True)
    return int(process.stdout.readline())


def test_ids_keep_increasing_while_each_process_is_killed(tmp_path):
    with ExitStack() as stack:
        sockets = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in "abc"}
        peers = ",".join(f"{name}=http://127.0.0.1:{sock.getsockname()[1]}" for name, sock in sockets.items())

    def start(name):
        command = [sys.executable, PROGRAM, name, peers]
        process = stack.enter_context(Popen(command, cwd=tmp_path, stdin=PIPE, stdout=PIPE, text=True))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        processes = {name: start(name) for name in "abc"}
        ids = [request_id(process) for process in processes.values()]
        for name in "abc":  # one of them is the leader
            victim = processes.pop(name)
            victim.kill()
            victim.wait()
            ids += [request_id(process) for process in processes.values()]
            processes[name] = start(name)
            ids.append(request_id(processes[name]))

    assert ids == sorted(set(ids))
