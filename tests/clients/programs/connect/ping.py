"""Connects as a user of the library would, sends a PING, and ends."""

import asyncio
import json
import sys

import redis
import redis.asyncio


def main():
    params = json.loads(sys.argv[1])
    login = params["options"]
    names = {"client_name": "name", "username": "user", "password": "password", "db": "database"}
    options = {name: login[key] for name, key in names.items()} if login else {}
    if params["protocol"]:
        options["protocol"] = params["protocol"]
    if params["client"] == "redis-py":
        redis.Redis(port=params["port"], **options).ping()
    else:
        asyncio.run(ping(params["port"], options))


async def ping(port, options):
    async with redis.asyncio.Redis(port=port, **options) as client:
        await client.ping()


main()
