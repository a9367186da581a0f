"""Keeps several sessions of redis-py or redis-cli busy. `load.mjs` does the same in JavaScript.

`Program` in process.py describes how it is controlled. Its parameters are `client`, `protocol`,
`retries`, `addresses`, `sessions` (each a kind and a pause in seconds), and the `prefix` of all
keys. After the line `pause_transactions`, redis-cli has no open transaction until
`resume_transactions`.
"""

import asyncio
import concurrent.futures
import json
import sys

from adapters import ADAPTERS, TRANSACTION_LOCK
from sessions import KINDS, Session


async def main():
    # Without asyncio, each connection of redis-py blocks a thread.
    executor = concurrent.futures.ThreadPoolExecutor(64)
    asyncio.get_running_loop().set_default_executor(executor)
    params = json.loads(sys.argv[1])
    sessions = [session(params, *each) for each in enumerate(params["sessions"])]
    running = [asyncio.create_task(KINDS[each.kind](each)) for each in sessions]
    for each in sessions:
        await each.ready.wait()
    answer({"ready": True})
    while (line := (await asyncio.to_thread(sys.stdin.readline)).strip()) not in ("stop", ""):
        if line == "pause_transactions":
            await TRANSACTION_LOCK.acquire()
        elif line == "resume_transactions":
            TRANSACTION_LOCK.release()
        answer(report(sessions) if line == "report" else progress(sessions))
    for each in sessions:
        each.stopping = True
    await asyncio.gather(*running)
    answer(report(sessions))


def session(params, index, kind_and_pause):
    addresses = params["addresses"]
    address = tuple(addresses[index % len(addresses)])
    adapter = ADAPTERS[params["client"]]

    def connect():
        return adapter(address, params["protocol"], params["retries"])

    kind, pause = kind_and_pause
    return Session(f"{params['prefix']}:{kind}:{index}", kind, pause, connect)


def progress(sessions):
    return {"done": [each.done for each in sessions]}


def report(sessions):
    return {"sessions": [each.report() for each in sessions]}


def answer(value):
    print(json.dumps(value), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
