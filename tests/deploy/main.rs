//! Tests of `deploy/`, the Dockerfile and the commands in the documents.
//!
//! The tests are in three groups, which `tests/run` selects by their module names:
//! [`manifests`] only render and compute, [`scripts`] run with real servers, and [`containers`]
//! need podman and root. The other modules are what these groups share.

mod checkout;
mod containers;
mod helm;
mod kustomize;
mod manifests;
mod objects;
mod scripts;
