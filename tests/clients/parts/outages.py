"""With the settings of the manual, the libraries recover in time from every event. `outages/` measures that."""

import itertools
import os
import shutil

from outages.measure import measure
from outages.observer import EVENTS, PLANNED_EVENTS
from outages.table import write_tables
from outages.variants import LANGUAGES, SETTINGS, WAYS, Variant, build, version


def run_with_hive(checks, config):
    run(checks, config, ["hive", "sentinel", "proxy"])


def run_with_cluster(checks, config):
    run(checks, config, ["cluster"])
    run(checks, config, ["pod-services"])


def selected(choices):
    """The choices that HIVE_CLIENTS_ONLY names, or all if it names none of them."""
    words = set(os.environ.get("HIVE_CLIENTS_ONLY", "").replace(",", " ").split())
    if unknown := words - {*LANGUAGES, *WAYS, *SETTINGS, *EVENTS}:
        raise ValueError(f"HIVE_CLIENTS_ONLY: {', '.join(unknown)} is unknown: see the top of tests/clients/run")
    return [choice for choice in choices if choice in words] or list(choices)


def run(checks, config, ways):
    ways = [way for way in selected(WAYS) if way in ways]
    variants = [Variant(*each) for each in itertools.product(selected(LANGUAGES), ways, selected(SETTINGS))]
    if not variants:
        return
    if not shutil.which("micromamba"):
        print(f"==== SKIPPED: {', '.join(ways)}: client-side caches need a new Redis, and so micromamba", flush=True)
        return
    build(variants)
    print("#", ", ".join(f"{library} {version(library)}" for library in selected(LANGUAGES)), flush=True)
    results = measure(variants, selected(EVENTS), config.work_dir)
    for result in results:
        if result.variant.settings == "manual" or result.event in PLANNED_EVENTS:
            broken = result.broken_promises()
            checks.that(f"{result.variant}, {result.event}", not broken, f"{', '.join(broken)}: {result.outcome}")
    if os.environ.get("HIVE_WRITE_TABLE"):
        write_tables(results)
