"""Starts `programs/load` for every client library, and waits until its sessions make progress."""

from config import CLIENTS
from process import Program
from testbed import try_wait


def start_loads(stack, config, addresses, sessions, retries):
    """Starts a program for each of the `CLIENTS`, and waits until all of them work."""
    loads = []
    for client in CLIENTS:
        params = {
            "client": client.library,
            "protocol": client.protocol,
            "retries": retries,
            "addresses": addresses,
            "sessions": sessions,
            "prefix": client.key_prefix,
        }
        command = config.command(f"load/load.{client.extension}")
        loads.append(stack.enter_context(Program(client.name, command, params)))
    for load in loads:
        load.next_answer()
    return loads


def stalled_programs(programs):
    """Waits until every session has finished a new request, and names the stalled programs."""

    def counts(program):
        return program.request("progress")["done"]

    def makes_progress(program, before):
        # The first reply may belong to a request that was sent before this call.
        return try_wait(lambda: all(new > old + 1 for new, old in zip(counts(program), before)))

    counts_before = [counts(program) for program in programs]
    return [program.name for program, before in zip(programs, counts_before) if not makes_progress(program, before)]


def wait_for_progress(programs):
    if stalled := stalled_programs(programs):
        raise TimeoutError(f"no progress: {stalled}")


def total(report, counter):
    """The sum of a counter over all sessions of a report."""
    return sum(session[counter] for session in report["sessions"])


def lost_numbers(session):
    """The numbers that a producer has certainly put into a queue, and no consumer has received."""
    acknowledged = set(range(1, session["last_produced"] + 1)) - set(session["unacknowledged"])
    return sorted(acknowledged - set(session["consumed"]))


def duplicate_numbers(session):
    consumed = session["consumed"]
    return sorted({number for number in consumed if consumed.count(number) > 1})
