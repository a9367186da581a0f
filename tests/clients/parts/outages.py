"""With the settings of the manual, every library recovers from a dead machine. `benches/run clients` has the times.

That is the fault for which the settings exist, and the three ways to connect use all tested blocks of docs/connect.
"""

import os
from collections import defaultdict

from outages.measure import measure
from outages.variants import LANGUAGES, Variant, select

WAYS = ("hive", "sentinel", "cluster")
# The manual advises against this variant, which can stay stuck for as long as the machine is dead.
MILDER_FAULTS = {Variant("node-redis", "sentinel", "manual"): "killed-master"}


def run(checks, config):
    libraries, ways = select(os.environ.get("HIVE_CLIENTS_ONLY", ""), LANGUAGES, WAYS)
    runs = defaultdict(list)
    for variant in (Variant(library, way, "manual") for way in ways for library in libraries):
        runs[variant.way, MILDER_FAULTS.get(variant, "dead-machine")].append(variant)
    for (way, fault), variants in runs.items():
        with checks.no_exception(f"{way}, {fault}: the applications start, and the servers recover"):
            for result in measure(variants, [fault], is_timed=False):
                variant, outcome = result.variant, result.outcome
                stuck = [role for role, gap in outcome.gaps.items() if gap.is_open]
                checks.that(f"{variant}: all writers and readers recover", not stuck, stuck)
                # The hive is durable, but a cluster may lose the last writes of its dead master.
                lost = outcome.lost_afterwards if variant.is_cluster else outcome.lost
                checks.that(f"{variant}: acknowledged writes are stored", lost == 0, f"{lost} are lost")
