"""redis-py in its cluster mode, with its default settings: see `run`."""

import itertools
import select
import sys

from redis import RedisError
from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException

client = RedisCluster(host=sys.argv[1], port=6379)
written = []
errors = 0
for number in itertools.count():
    try:
        client.set(f"redis-py-{number}", 1)
        written.append(f"redis-py-{number}")
    except (RedisError, RedisClusterException) as error:
        errors += 1
        print(repr(error), file=sys.stderr)
    if number == 0:
        print("writing", flush=True)
    if select.select([sys.stdin], [], [], 0.01)[0]:
        break
print(f"{errors} errors, {sum(not client.exists(key) for key in written)} lost")
