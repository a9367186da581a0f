"""Measures how long nine client libraries stop in each event, and rewrites docs/reference/client-outages.md.

That page describes the method. The run fails if a library misses a limit that the page promises.
"""

import argparse
import sys

from outages.measure import measure
from outages.observer import EVENTS
from outages.variants import LANGUAGES, SETTINGS, WAYS, Variant, select
from table import write_tables


def main() -> None:
    groups = (LANGUAGES, WAYS, SETTINGS, EVENTS)
    parser = argparse.ArgumentParser(prog="benches/run clients", description=__doc__)
    parser.add_argument("--only", default="", metavar="WORD,...", help="; ".join(map(", ".join, groups)))
    try:
        libraries, ways, settings, events = select(parser.parse_args().only, *groups)
    except ValueError as error:
        parser.error(str(error))
    failures = []
    # The applications of all ways at once would need more than two cores.
    for way in ways:
        variants = [Variant(library, way, kind) for library in libraries for kind in settings]
        results = list(measure(variants, events, is_timed=True))
        failures += [f"FAILED: {it.variant}, {it.event}: {broken}" for it in results for broken in it.broken_promises()]
        if (tuple(settings), tuple(events)) == (SETTINGS, EVENTS):
            write_tables(results)
    sys.exit("\n".join(failures) or None)


if __name__ == "__main__":
    main()
