# redis-hive: one static binary, and nothing else.
#
#   docker build -t redis-hive:0.5.0 .
#
# Two builds of one commit with one toolchain make the same binary. With podman's `--timestamp 0` the whole image is
# the same.
#
# BUILDER_IMAGE needs a C compiler and Rust 1.88 or newer. Where its Rust is too old, mount the toolchain of
# this machine, and with it the crates that are already here:
#
#   podman build --build-arg BUILDER_IMAGE=docker.io/library/buildpack-deps:bookworm \
#     --volume "$(rustc --print sysroot)":/rust:ro --volume "${CARGO_HOME:-$HOME/.cargo}/registry":/cargo/registry .
ARG BUILDER_IMAGE=docker.io/library/rust:1.95-bookworm
ARG FINAL_IMAGE=scratch

FROM ${BUILDER_IMAGE} AS build
# A mounted toolchain comes before that of the image.
ENV PATH=/rust/bin:$PATH
ENV CARGO_HOME=/cargo CARGO_TARGET_DIR=/target
WORKDIR /src
# Sources are mounted, not copied: so they keep their times, and a cargo that finds its former /target mounted sees
# what has changed. Cargo needs the manifests of all members of the workspace, also those of the tests.
# src/cluster links to the start script.
RUN --mount=type=bind,source=Cargo.toml,target=/src/Cargo.toml \
    --mount=type=bind,source=Cargo.lock,target=/src/Cargo.lock \
    --mount=type=bind,source=src,target=/src/src \
    --mount=type=bind,source=tests/safety_model/Cargo.toml,target=/src/tests/safety_model/Cargo.toml \
    --mount=type=bind,source=tests/simulation/Cargo.toml,target=/src/tests/simulation/Cargo.toml \
    --mount=type=bind,source=tests/support/Cargo.toml,target=/src/tests/support/Cargo.toml \
    --mount=type=bind,source=docs,target=/src/docs \
    --mount=type=bind,source=deploy/kubernetes/base/config/start-redis.sh,target=/src/deploy/kubernetes/base/config/start-redis.sh \
    --mount=type=bind,source=deploy/release/compile,target=/src/deploy/release/compile \
    deploy/release/compile /redis-hive

FROM ${FINAL_IMAGE}
ARG VERSION=0.5.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="redis-hive" \
      org.opencontainers.image.description="One small binary beside every Redis: finds its peers, elects a leader, proxies clients to the master" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
COPY --from=build /redis-hive /redis-hive
USER 65532:65532
# Writes, reads, peers, HTTP.
EXPOSE 6380 6381 6390 6391
# For `kubectl exec ... -- redis-hive status`.
ENV PATH=/
ENTRYPOINT ["/redis-hive"]
