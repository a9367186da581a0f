//! The Helm chart, held against its own words, against kustomize, schemas and rules.

mod conformance;
mod kustomize_parity;
mod rendering;
mod upgrade;
mod validation;
mod values_file;
