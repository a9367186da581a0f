"""The installations from which the search starts: all that the project recommends, and some with further values."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

import yaml

from testbed import ROOT

HIVE, CLUSTER = "redis-hive", "redis-hive-cluster"


@dataclass
class Installation:
    name: str
    chart: str
    values: dict


def documented(page: str, pattern: str) -> str:
    match = re.search(pattern, (ROOT / page).read_text(), re.DOTALL)
    assert match, f"{page} has nothing like {pattern}"
    return match[1]


def from_flag(text: str) -> dict:
    """The values of a `--set`."""
    values: dict = {}
    for path, value in (it.split("=") for it in text.split(",")):
        *parents, key = path.split(".")
        place = values
        for parent in parents:
            place = place.setdefault(parent, {})
        place[key] = yaml.safe_load(value)
    return values


def installations() -> Iterator[Installation]:
    for chart, page in [(HIVE, "README.md"), (CLUSTER, "docs/cluster/install.md"), (CLUSTER, "docs/cluster/tls.md")]:
        yield Installation(page, chart, from_flag(documented(page, r"\nhelm install .*?--set (\S+)")))
    for page in ("docs/start/install.md", "docs/start/production.md"):
        yield Installation(page, HIVE, yaml.safe_load(documented(page, r">my-values.yaml <<'YAML'\n(.*?)\nYAML")))
    bucket = yaml.safe_load(documented("docs/operate/backup.md", r"```yaml\n(backup:\n  objectStorage:.*?)```"))
    for chart in (HIVE, CLUSTER):
        yield Installation(f"docs/operate/backup.md ({chart})", chart, bucket)
    for pattern in (f"deploy/helm/{HIVE}/examples/*.yaml", f"deploy/recipes/*/{HIVE}.yaml"):
        for file in sorted(ROOT.glob(pattern)):
            yield Installation(str(file.relative_to(ROOT)), HIVE, yaml.safe_load(file.read_text()))
    for chart, named in yaml.safe_load((ROOT / "tests/slips/further-values.yaml").read_text()).items():
        for name, values in named.items():
            yield Installation(f"{name} ({chart})", chart, values)


def omissions(values: dict) -> Iterator[tuple[str, dict]]:
    """The path of each value and of each section, with the values that lack it."""
    for key, value in values.items():
        rest = {other: it for other, it in values.items() if other != key}
        if not isinstance(value, dict) or len(value) != 1:
            yield key, rest
        for path, inner in omissions(value) if isinstance(value, dict) else ():
            yield f"{key}.{path}", rest | ({key: inner} if inner else {})
