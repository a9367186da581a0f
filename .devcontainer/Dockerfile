# Linux with the Rust of the image, micromamba, and a user with sudo. `tests/run` installs the rest.
FROM docker.io/library/rust:1.95-bookworm
COPY --from=docker.io/mambaorg/micromamba:2.0.5 /bin/micromamba /usr/local/bin/micromamba
RUN rustup component add clippy rustfmt \
    && apt-get update && apt-get install -y --no-install-recommends sudo \
    && useradd --create-home --shell /bin/bash hive \
    && printf '%s\n' 'hive ALL=(ALL) NOPASSWD: ALL' 'Defaults !secure_path, env_keep += "RUSTUP_HOME"' >/etc/sudoers.d/hive
USER hive
