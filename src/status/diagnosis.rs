//! A problem as programs and the web page get it.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::problem::DiagnosedProblem;

/// A problem, with the explanation from the list in [`crate::problem`]. Each cause is followed by
/// its effects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// Identifies the problem; never changes.
    pub code: String,
    /// `outage`, `risk` or `care`.
    pub level: String,
    /// The same sentence as in `problems`.
    pub text: String,
    /// What it means.
    pub means: String,
    /// What to do.
    pub advice: String,
    /// The `code` of the problem that caused this one, if any.
    pub cause: Option<String>,
    /// The nodes with this problem; empty if it concerns the whole hive.
    pub nodes: Vec<IpAddr>,
}

impl From<&DiagnosedProblem> for Diagnosis {
    fn from(diagnosed: &DiagnosedProblem) -> Diagnosis {
        let entry = diagnosed.problem.code.entry();
        Diagnosis {
            code: entry.id.to_owned(),
            level: entry.severity.as_str().to_owned(),
            text: diagnosed.problem.to_string(),
            means: entry.meaning.to_owned(),
            advice: entry.advice.to_owned(),
            cause: diagnosed.cause.map(|cause| cause.entry().id.to_owned()),
            nodes: diagnosed.problem.nodes.clone(),
        }
    }
}
