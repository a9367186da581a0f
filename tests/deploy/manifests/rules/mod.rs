//! Rules that every rendered object must obey.
//!
//! The rules are tables. Each rule comes with a change that violates it, and a test checks that the
//! rule detects this change.

mod cross_object;
mod pods;
mod services;

use serde_json::Value;

use crate::kustomize;
use crate::kustomize::Rendered;

/// The objects, or parts of objects, to which a rule applies.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RuleScope {
    Kind(&'static str),
    /// Objects of this kind whose name has this suffix.
    Named(&'static str, &'static str),
    /// Deployments and StatefulSets.
    Workload,
    /// The workloads whose pods have a Redis.
    DataWorkload,
    /// The `spec` of a Pod, or of a workload's pod template.
    Pod,
    Container,
    NamedContainer(&'static str),
}

/// What a rule expects at its pointer.
#[derive(Clone, Copy, Debug)]
pub enum Expectation {
    /// The value is equal to this JSON text.
    Equals(&'static str),
    Absent,
    /// The value exists and satisfies the predicate.
    Satisfies(fn(&Value) -> bool),
    SatisfiesIfPresent(fn(&Value) -> bool),
}

/// A rule about one value.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    pub scope: RuleScope,
    /// A JSON pointer, relative to the scope.
    pub pointer: &'static str,
    pub expect: Expectation,
    /// JSON text that violates the rule when it is put at the pointer. `null` removes the value.
    pub bad_value: &'static str,
    pub reason: &'static str,
}

/// A rule about how several objects fit together.
pub struct CrossObjectRule {
    pub reason: &'static str,
    pub violations: fn(&[Value]) -> Vec<String>,
    /// Makes a change that violates the rule. Returns `false` if there is nothing to change.
    pub inject_violation: fn(&mut Vec<Value>) -> bool,
}

fn all_rules() -> impl Iterator<Item = &'static Rule> {
    pods::POD_RULES.iter().chain(services::SERVICE_RULES)
}

/// Checks all rules, and returns a line for each violation.
pub fn manifest_violations(objects: &[Value]) -> Vec<String> {
    let single = all_rules().flat_map(|rule| rule.violations(objects));
    let cross_object =
        cross_object::CROSS_OBJECT_RULES.iter().flat_map(|rule| (rule.violations)(objects));
    single.chain(cross_object).collect()
}

impl Rule {
    fn violations(&self, objects: &[Value]) -> Vec<String> {
        let mut objects = objects.to_vec();
        let violation = |(label, part): (String, &mut Value)| {
            let found = part.pointer(self.pointer);
            let holds = match self.expect {
                Expectation::Equals(json) => found == Some(&parse_json(json)),
                Expectation::Absent => found.is_none(),
                Expectation::Satisfies(holds) => found.is_some_and(holds),
                Expectation::SatisfiesIfPresent(holds) => found.is_none_or(holds),
            };
            let actual = found.unwrap_or(&Value::Null);
            (!holds).then(|| format!("{label}: {} is {actual}: {}", self.pointer, self.reason))
        };
        scope_targets(self.scope, &mut objects).into_iter().filter_map(violation).collect()
    }

    /// Puts the bad value into the first part in scope. Returns `false` if there is no such part.
    fn inject_violation(&self, objects: &mut [Value]) -> bool {
        let Some((_, part)) = scope_targets(self.scope, objects).into_iter().next() else {
            return false;
        };
        match self.pointer {
            "" => *part = parse_json(self.bad_value),
            pointer => set_at_pointer(part, pointer, parse_json(self.bad_value)),
        }
        true
    }
}

fn parse_json(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{json}: {error}"))
}

/// Sets the value at a JSON pointer, and creates missing parents. `null` removes the value.
fn set_at_pointer(part: &mut Value, pointer: &str, value: Value) {
    let (parent, last) = pointer.rsplit_once('/').expect("a pointer");
    let mut cursor = part;
    for segment in parent.split('/').skip(1) {
        let segment = segment.replace("~1", "/");
        cursor = match cursor {
            Value::Array(list) => &mut list[segment.parse::<usize>().expect("an index")],
            _ => &mut cursor[segment.as_str()],
        };
    }
    let last = last.replace("~1", "/");
    match (cursor, value) {
        (Value::Object(map), Value::Null) => drop(map.remove(&last)),
        (Value::Array(list), value) => list[last.parse::<usize>().expect("an index")] = value,
        (cursor, value) => cursor[last.as_str()] = value,
    }
}

/// The parts of `objects` that are in scope, each with a label for messages.
fn scope_targets(scope: RuleScope, objects: &mut [Value]) -> Vec<(String, &mut Value)> {
    let in_scope = |object: &Value| {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let workload = object["spec"]["template"].is_object();
        let pods = workload || object["kind"] == "Pod";
        match scope {
            RuleScope::Kind(kind) => object["kind"] == kind,
            RuleScope::Named(kind, end) => object["kind"] == kind && name.ends_with(end),
            RuleScope::DataWorkload => {
                let labels = &object["spec"]["template"]["metadata"]["labels"];
                workload && labels["app.kubernetes.io/component"] == "data"
            }
            RuleScope::Workload => workload,
            RuleScope::Pod | RuleScope::Container | RuleScope::NamedContainer(_) => pods,
        }
    };
    let parts_of = |object| match scope {
        RuleScope::Pod => vec![labeled_pod_spec(object)],
        RuleScope::Container => labeled_containers(object, None),
        RuleScope::NamedContainer(name) => labeled_containers(object, Some(name)),
        _ => vec![labeled_part(object, "")],
    };
    objects.iter_mut().filter(|object| in_scope(object)).flat_map(parts_of).collect()
}

fn object_label(object: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    format!("{} {}", text(&object["kind"]), text(&object["metadata"]["name"]))
}

fn pod_spec_pointer(object: &Value) -> &'static str {
    if object["kind"] == "Pod" { "/spec" } else { "/spec/template/spec" }
}

fn labeled_pod_spec(object: &mut Value) -> (String, &mut Value) {
    let pointer = pod_spec_pointer(object);
    labeled_part(object, pointer)
}

fn labeled_part<'a>(object: &'a mut Value, pointer: &str) -> (String, &'a mut Value) {
    (object_label(object), object.pointer_mut(pointer).expect("the object has a spec"))
}

fn labeled_containers<'a>(
    object: &'a mut Value,
    container_name: Option<&str>,
) -> Vec<(String, &'a mut Value)> {
    let label = object_label(object);
    let pointer = pod_spec_pointer(object);
    let Some(Value::Object(spec)) = object.pointer_mut(pointer) else {
        return Vec::new();
    };
    let lists =
        spec.iter_mut().filter(|(key, _)| matches!(key.as_str(), "containers" | "initContainers"));
    lists
        .filter_map(|(_, list)| list.as_array_mut())
        .flatten()
        .filter(|container| {
            container_name.is_none_or(|container_name| container["name"] == container_name)
        })
        .map(|container| (format!("{label}, container {}", container["name"]), container))
        .collect()
}

#[test]
fn every_overlay_obeys_the_rules() {
    let Some(all) = kustomize::all_overlays() else { return };
    for Rendered { name, objects, .. } in all {
        assert_eq!(manifest_violations(objects), [""; 0], "{name}");
    }
}

#[test]
fn every_rule_detects_its_violation() {
    let Some(all) = kustomize::all_overlays() else { return };
    for rule in all_rules() {
        let mut applied = false;
        for Rendered { name, objects, .. } in all {
            let mut broken = objects.clone();
            if rule.inject_violation(&mut broken) {
                applied = true;
                assert!(!rule.violations(&broken).is_empty(), "{name}: not detected: {rule:?}");
            }
        }
        assert!(applied, "no overlay has an object for this rule: {rule:?}");
    }
}

#[test]
fn every_cross_object_rule_detects_its_violation() {
    let Some(all) = kustomize::all_overlays() else { return };
    for rule in cross_object::CROSS_OBJECT_RULES {
        let mut applied = false;
        for Rendered { name, objects, .. } in all {
            let mut broken = objects.clone();
            if (rule.inject_violation)(&mut broken) {
                applied = true;
                assert!(
                    !(rule.violations)(&broken).is_empty(),
                    "{name}: not detected: {}",
                    rule.reason
                );
            }
        }
        assert!(applied, "no overlay has an object for this rule: {}", rule.reason);
    }
}
