"""With the settings of the manual, the libraries recover in time from every event. `outages/` measures that."""

import os
import shutil

from outages.measure import measure
from outages.observer import EVENTS, PLANNED_EVENTS
from outages.table import write_tables
from outages.variants import LANGUAGES, SETTINGS, WAYS, Variant, build, version


def selected(choices):
    """The choices that HIVE_CLIENTS_ONLY names, or all if it names none of them."""
    words = set(os.environ.get("HIVE_CLIENTS_ONLY", "").replace(",", " ").split())
    if unknown := words - {*LANGUAGES, *WAYS, *SETTINGS, *EVENTS}:
        raise ValueError(f"HIVE_CLIENTS_ONLY: {', '.join(unknown)} is unknown: see the top of tests/clients/run")
    return [choice for choice in choices if choice in words] or list(choices)


def run(checks, config):
    if not shutil.which("micromamba"):
        print("==== SKIPPED: outages: client-side caches need a new Redis, which needs micromamba", flush=True)
        return
    print("#", ", ".join(f"{library} {version(library)}" for library in selected(LANGUAGES)), flush=True)
    # The applications of all ways at once would need more than two cores.
    for way in selected(WAYS):
        with checks.no_exception(f"{way}: all events have run"):
            run_way(checks, config, way)


def run_way(checks, config, way):
    variants = [Variant(library, way, settings) for library in selected(LANGUAGES) for settings in selected(SETTINGS)]
    build(variants)
    results = measure(variants, selected(EVENTS), config.work_dir)
    for result in results:
        if result.variant.settings == "manual" or result.event in PLANNED_EVENTS:
            broken = result.broken_promises()
            checks.that(f"{result.variant}, {result.event}", not broken, f"{', '.join(broken)}: {result.outcome}")
    if os.environ.get("HIVE_WRITE_TABLE"):
        write_tables(results)
