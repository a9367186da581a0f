"""Formatters and linters for the programs in Java, Go and PHP. The gate lacks these languages, so they run here."""

import subprocess

from outages.variants import JAVA, LANGUAGES, PROGRAMS, WAYS, Variant, installed


def run(checks, config):
    def check(name, *command, cwd=None):
        """Some of these programs exit with 0 although they print findings."""
        result = subprocess.run(["env", "CGO_ENABLED=0", *command], cwd=cwd, capture_output=True, text=True)
        findings = [line for line in result.stdout.splitlines() if line not in ("Starting audit...", "Audit done.")]
        checks.that(name, result.returncode == 0 and not findings, result.stdout + result.stderr)

    jars, sources = installed("java") / "java/lint", list(PROGRAMS.rglob("*.java"))
    check("google-java-format", *JAVA, "-jar", *jars.glob("google-java-format-*"), "--dry-run", *sources)
    checkstyle = [*JAVA, "-cp", f"{jars}/*", "com.puppycrawl.tools.checkstyle.Main"]
    check("Checkstyle", *checkstyle, "-c=google_checks.xml", *sources)

    # A program is only complete with its settings, so this also checks the code of the manual.
    variants = [Variant(name, way, "manual") for name in LANGUAGES if LANGUAGES[name] == "go" for way in WAYS]
    for variant in variants:
        variant.write()
    module, folders = installed("go") / "go", [variant.folder for variant in variants]
    check("gofmt", module / "toolchain/bin/gofmt", "-d", *folders)
    check("go vet", module / "toolchain/bin/go", "vet", *folders, cwd=module)

    installed("php")
    check("PHP_CodeSniffer", "phpcs", "-q", "--standard=PSR12", *PROGRAMS.rglob("*.php"))
