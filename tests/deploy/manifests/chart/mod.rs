//! The Helm chart.

mod conformance;
mod kustomize_parity;
mod rendering;
mod upgrade;
mod validation;
mod values_file;
