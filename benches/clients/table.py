"""Writes results into the tables of the manual. Rows that a run has not measured stay as they are."""

import re
from collections import defaultdict

from outages.observer import EVENTS, Result
from outages.variants import LANGUAGES, SETTINGS, WAYS, Variant, version
from testbed import ROOT

PAGE = ROOT / "docs/reference/client-outages.md"
WAY_NAMES = {
    "hive": "write Service",
    "sentinel": "Sentinel port",
    "proxy": "`redis-hive proxy`",
    "cluster": "cluster",
    "pod-services": "cluster, `podServices`",
}
READER_NAMES = {"pop": "`BLPOP`", "message": "subscriber", "cache": "cache"}


def describe_writes(result: Result) -> str:
    outcome = result.outcome
    notes = [f"{outcome.write_errors.total()}", *([f"{outcome.repeated} twice"] if outcome.repeated else [])]
    gap = f"**{outcome.gaps['write']}**" if "write" in result.slow_roles() else outcome.gaps["write"]
    return f"{gap} ({', '.join(notes)})"


def describe_readers(results: list[Result]) -> str:
    events = {name: [it.event for it in results if role in it.slow_roles()] for role, name in READER_NAMES.items()}
    readers = defaultdict(list)
    for name, slow in events.items():
        if slow:
            readers["every event" if len(slow) == len(EVENTS) else ", ".join(slow).replace("-", " ")].append(name)
    return "; ".join(f"{', '.join(names)}: {slow}" for slow, names in readers.items()) or "none"


def replace_rows(text: str, table: str, cells: dict[tuple[str, str], list[str]]) -> str:
    """`cells` has the new cells for a library and a way."""
    head, body = re.findall(rf"(<!-- measured: {table} -->\n.*\n.*\n)((?:\|.*\n)*)", text)[0]
    rows = []
    for library in LANGUAGES:
        for way in WAYS:
            if (library, way) in cells:
                row = [f"{library} {version(library)}", WAY_NAMES[way], *cells[library, way]]
                rows.append(f"| {' | '.join(row)} |\n")
            else:
                rows += re.findall(rf"\| {library} \S+ \| {WAY_NAMES[way]} \|.*\n", body)
    return text.replace(head + body, head + "".join(rows))


def write_tables(results: list[Result]) -> None:
    """A row needs all events with both kinds of settings."""
    writes, readers = {}, {}
    for row in {(result.variant.library, result.variant.way) for result in results}:
        sides = [[it for it in results if it.variant == Variant(*row, settings)] for settings in SETTINGS]
        writes[row] = [" → ".join(map(describe_writes, pair)) for pair in zip(*sides)]
        readers[row] = list(map(describe_readers, sides))
    PAGE.write_text(replace_rows(replace_rows(PAGE.read_text(), "writes", writes), "readers", readers))
