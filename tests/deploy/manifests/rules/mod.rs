//! What must hold of every object that is rendered: each rule is data, and each comes with a change
//! that it must find.

mod cross_object;
mod pods;
mod services;

use serde_json::Value;

use crate::kustomize;
use crate::kustomize::Rendered;

/// What a rule is about: each such part of each object.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RuleScope {
    /// An object of this kind.
    Kind(&'static str),
    /// An object of this kind whose name ends so.
    Named(&'static str, &'static str),
    /// What makes pods.
    Workload,
    /// What makes the pods that hold data.
    DataWorkload,
    /// The specification of a pod, whether a workload makes it or not.
    Pod,
    /// Any container.
    Container,
    /// The containers of this name.
    NamedContainer(&'static str),
}

/// What must be at a place.
#[derive(Clone, Copy, Debug)]
pub enum Expectation {
    /// This, as JSON.
    Equals(&'static str),
    /// Nothing.
    Absent,
    /// Something of which this says yes.
    Satisfies(fn(&Value) -> bool),
    /// The same, or nothing.
    SatisfiesIfPresent(fn(&Value) -> bool),
}

/// One thing that must hold.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// What it is about.
    pub scope: RuleScope,
    /// Where in it, as a JSON pointer.
    pub pointer: &'static str,
    /// What must be there.
    pub expect: Expectation,
    /// What the rule must find there, as JSON; `null` removes it.
    pub bad_value: &'static str,
    /// Why.
    pub reason: &'static str,
}

/// Something that must hold between objects.
pub struct CrossObjectRule {
    /// Why.
    pub reason: &'static str,
    /// What is wrong, one sentence each.
    pub violations: fn(&[Value]) -> Vec<String>,
    /// A change that it must find; `false` where there is nothing to change.
    pub inject_violation: fn(&mut Vec<Value>) -> bool,
}

fn all_rules() -> impl Iterator<Item = &'static Rule> {
    pods::POD_RULES.iter().chain(services::SERVICE_RULES)
}

/// All that is wrong with these objects, one sentence each.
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

    /// Puts the fault into the first part that the rule is about.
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

/// Puts a value at a place, making the objects on the way to it; `null` removes what is there.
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

/// The parts that a rule is about, each with a name for people.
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

/// Where the specification of an object's pods is: a pod by itself is one too.
fn pod_spec_pointer(object: &Value) -> &'static str {
    if object["kind"] == "Pod" { "/spec" } else { "/spec/template/spec" }
}

fn labeled_pod_spec(object: &mut Value) -> (String, &mut Value) {
    let pointer = pod_spec_pointer(object);
    labeled_part(object, pointer)
}

fn labeled_part<'a>(object: &'a mut Value, pointer: &str) -> (String, &'a mut Value) {
    (object_label(object), object.pointer_mut(pointer).expect("it is there"))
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
fn everything_that_is_rendered_keeps_the_rules() {
    let Some(all) = kustomize::all_overlays() else { return };
    for Rendered { name, objects, .. } in all {
        assert_eq!(manifest_violations(objects), Vec::<String>::new(), "{name}");
    }
}

#[test]
fn every_rule_finds_its_fault() {
    let Some(all) = kustomize::all_overlays() else { return };
    for rule in all_rules() {
        let mut applied = false;
        for Rendered { name, objects, .. } in all {
            let mut broken = objects.clone();
            if rule.inject_violation(&mut broken) {
                applied = true;
                assert!(!rule.violations(&broken).is_empty(), "{name}: not found: {rule:?}");
            }
        }
        assert!(applied, "nothing is rendered that this is about: {rule:?}");
    }
}

#[test]
fn every_rule_between_objects_finds_its_fault() {
    let Some(all) = kustomize::all_overlays() else { return };
    for rule in cross_object::CROSS_OBJECT_RULES {
        let mut applied = false;
        for Rendered { name, objects, .. } in all {
            let mut broken = objects.clone();
            if (rule.inject_violation)(&mut broken) {
                applied = true;
                assert!(
                    !(rule.violations)(&broken).is_empty(),
                    "{name}: not found: {}",
                    rule.reason
                );
            }
        }
        assert!(applied, "nothing is rendered that this is about: {}", rule.reason);
    }
}
