//! The Helm chart.

mod certificate;
mod conformance;
mod images;
mod kustomize_parity;
mod mode;
mod rendering;
mod subchart;
mod upgrade;
mod validation;
pub mod values_file;
