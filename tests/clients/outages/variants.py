"""Builds a program for each library from the code of the manual, and one with the library's defaults.

A block of code is used if the line before it is `<!-- tested: LIBRARY... WAY... -->`. The blocks are in the
language's page of docs/connect, or in `programs/outages/LIBRARY/defaults.md`. They become a file of settings,
beside copies of the library's program and of the shared files of its language.
"""

import os
import re
import subprocess
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from testbed import ROOT

HERE = ROOT / "tests/clients"
PROGRAMS = HERE / "programs" / "outages"
LANGUAGES = {
    "spring-boot": "java",
    "jedis": "java",
    "redisson": "java",
    "go-redis": "go",
    "rueidis": "go",
    "phpredis": "php",
    "redis-py": "python",
    "ioredis": "node",
    "node-redis": "node",
}
EXTENSIONS = {"java": "java", "go": "go", "php": "php", "python": "py", "node": "mjs"}
# How an application reaches Redis, and the way whose code it uses for that.
WAYS = {"hive": "hive", "sentinel": "sentinel", "proxy": "hive", "cluster": "cluster", "pod-services": "cluster"}
SETTINGS = ("defaults", "manual")
BLOCK = re.compile(r"^<!-- tested: ([^>]*) -->\n```(\w+)\n(.*?)^```", re.DOTALL | re.MULTILINE)
# Many virtual machines start at once, and each has little to do.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m", "-XX:-UsePerfData"]


def select(text: str, *groups: Collection[str]) -> list[list[str]]:
    """For each group, the choices that the text names between commas, or all if it names none of them."""
    words, known = set(text.replace(",", " ").split()), [choice for group in groups for choice in group]
    if unknown := words.difference(known):
        raise ValueError(f"{', '.join(unknown)} is unknown: choose from {', '.join(known)}")
    return [[choice for choice in group if choice in words] or list(group) for group in groups]


@cache
def installed(language: str) -> Path:
    """Installs the libraries of a language, and returns the folder of all languages."""
    return Path(subprocess.check_output([HERE / "install", language], text=True).strip())


@cache
def version(library: str) -> str:
    """The installed version of a library."""
    script = {
        "java": f"ls java/{library}/{library}-[0-9]*",
        "go": f"grep {library} go/go.mod",
        "php": "php --ri redis",
        "python": "venv/bin/python -c 'import redis; print(redis.__version__)'",
        "node": f"grep '\"version\"' node/node_modules/{library.removeprefix('node-')}/package.json",
    }[LANGUAGES[library]]
    output = subprocess.check_output(script, shell=True, cwd=installed(LANGUAGES[library]), text=True)
    return re.findall(r"\d+\.\d+\.\d+", output)[0]


@dataclass(frozen=True)
class Variant:
    library: str
    way: str
    settings: str

    def __str__(self) -> str:
        return f"{self.library}_{self.way}_{self.settings}".replace("-", "_")

    @property
    def language(self) -> str:
        return LANGUAGES[self.library]

    @property
    def is_cluster(self) -> bool:
        return WAYS[self.way] == "cluster"

    @property
    def folder(self) -> Path:
        """Node.js and Go look for libraries above this folder."""
        return installed(self.language) / self.language / "outages" / str(self)

    @property
    def class_path(self) -> str:
        return f"{self.folder}:{self.folder.parent}:{self.folder.parents[1]}/{self.library}/*"

    def command(self) -> list[str]:
        return {
            "java": [*JAVA, "-cp", self.class_path, f"{self}.Main"],
            "go": [f"{self.folder}/main"],
            "php": ["php", f"{self.folder}/main.php"],
            "python": [f"{installed(self.language)}/venv/bin/python", f"{self.folder}/main.py"],
            "node": ["node", f"{self.folder}/main.mjs"],
        }[self.language]

    def blocks(self) -> Iterator[tuple[str, str]]:
        """Yields the language and the text of each block of this variant."""
        page = ROOT / "docs" / "connect" / f"{self.language.replace('node', 'javascript')}.md"
        page = page if self.settings == "manual" else PROGRAMS / self.library / "defaults.md"
        for words, language, code in BLOCK.findall(page.read_text()):
            if {self.library, WAYS[self.way]} <= set(words.split()):
                code = re.sub(r".*only with TLS\n", "", code)
                yield language, code.replace("redis-hive-write", "127.0.0.1") if self.way == "proxy" else code

    def files(self) -> dict[str, str]:
        pattern = f"*.{EXTENSIONS[self.language]}"
        sources = [*PROGRAMS.glob(pattern), *(PROGRAMS / self.library).glob(pattern)]
        files = {path.name: path.read_text() for path in sources}
        code = [text for language, text in self.blocks() if language != "yaml"]
        if self.language == "java":
            files |= {re.findall(r"^class (\w+)", text, re.MULTILINE)[0] + ".java": text for text in code}
            # With a package for each variant, one run of the compiler is enough for a library.
            files = {name: f"package {self}; {text}" for name, text in files.items()}
            files["application.yaml"] = "---\n".join(text for language, text in self.blocks() if language == "yaml")
        elif self.language == "go":
            files |= {f"settings{index}.go": f"package main\n\n{text}" for index, text in enumerate(code)}
        elif self.language == "php":
            files["settings.php"] = "<?php\n" + "\n".join(text.removeprefix("<?php") for text in code)
        elif self.language == "node":
            files["settings.mjs"] = re.sub(r"(?m)^(const|function|async function) ", r"export \1 ", "\n".join(code))
        else:
            files["settings.py"] = "\n".join(code)
        return files

    def write(self) -> None:
        self.folder.mkdir(parents=True, exist_ok=True)
        for old in self.folder.glob("*.*"):
            old.unlink()
        for name, text in self.files().items():
            (self.folder / name).write_text(text)


def build(variants: list[Variant]) -> None:
    for variant in variants:
        variant.write()
        if variant.language == "go":
            go = installed("go") / "go/toolchain/bin/go"
            environment = {**os.environ, "CGO_ENABLED": "0"}
            command = [str(go), "build", "-buildvcs=false", "-ldflags=-s", "-o=main"]
            subprocess.run(command, cwd=variant.folder, env=environment, check=True)
    for library in {variant.library for variant in variants if variant.language == "java"}:
        group = [variant for variant in variants if variant.library == library]
        sources = [path for variant in group for path in variant.folder.glob("*.java")]
        options = ["-proc:none", "-parameters", "-cp", group[0].class_path]
        subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", *options, *sources], check=True)
