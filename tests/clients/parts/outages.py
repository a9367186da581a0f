"""With the settings of the manual, every library recovers from a dead machine. `benches/run clients` has the times.

That is the fault for which the settings exist, and the three ways to connect use all tested blocks of docs/connect.
"""

import os

from outages.measure import measure
from outages.variants import LANGUAGES, Variant, select

WAYS = ("hive", "sentinel", "cluster")


def run(checks, config):
    libraries, ways = select(os.environ.get("HIVE_CLIENTS_ONLY", ""), LANGUAGES, WAYS)
    for way in ways:
        with checks.no_exception(f"{way}: the applications start, and the servers recover"):
            for result in measure([Variant(it, way, "manual") for it in libraries], ["dead-machine"], is_timed=False):
                variant, outcome = result.variant, result.outcome
                stuck = [role for role, gap in outcome.gaps.items() if gap.is_open]
                checks.that(f"{variant}: all writers and readers recover", not stuck, stuck)
                # The hive is durable, but a cluster may lose the last writes of its dead master.
                lost = outcome.lost_afterwards if variant.is_cluster else outcome.lost
                checks.that(f"{variant}: acknowledged writes are stored", lost == 0, f"{lost} are lost")
