//! Reduces JSON documents and Prometheus metrics to their schemas.

use std::collections::BTreeMap;

use serde_json::Value;

use super::facts::{ANY_TYPE, Facts};

/// JSON fields whose values are keywords that scripts match on.
const KEYWORD_FIELDS: [&str; 3] = ["health", "kind", "code"];
/// Labels whose values are keywords that queries match on.
const KEYWORD_LABELS: [&str; 9] = ["health", "kind", "mode", "of", "phase", "reason", "result", "state", "what"];

/// Adds one item per object path, such as `SOURCE | $.pools[]`, with a `name:type` property per field.
pub(super) fn add_json(facts: &mut Facts, source: &str, text: &str) {
    for document in serde_json::Deserializer::from_str(text).into_iter() {
        let Ok(document) = document else { return };
        add_value(facts, source, "$", &format!("{source} | $"), &document);
    }
    if serde_json::from_str::<Value>(text).is_ok() {
        facts.add(source, "single-document");
    }
}

fn add_value(facts: &mut Facts, parent: &str, field: &str, path: &str, value: &Value) {
    let kind = match value {
        Value::Null => ANY_TYPE,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(text) => {
            if KEYWORD_FIELDS.contains(&field) && !text.contains(' ') {
                facts.add(parent, &format!("{field}={text}"));
            }
            "string"
        }
        Value::Array(elements) => {
            let (field, path) = (format!("{field}[]"), format!("{path}[]"));
            elements.iter().for_each(|element| add_value(facts, parent, &field, &path, element));
            "array"
        }
        Value::Object(fields) => {
            for (key, value) in fields {
                // Addresses, numbers and phrases are the keys of maps, not field names.
                let is_name = key.starts_with(char::is_alphabetic) && !key.contains([' ', ':']);
                let key = if is_name { key } else { "*" };
                add_value(facts, path, key, &format!("{path}.{key}"), value);
            }
            "object"
        }
    };
    facts.add(parent, &format!("{field}:{kind}"));
}

/// Adds one item per metric, with its type and labels.
pub(super) fn add_metrics(facts: &mut Facts, source: &str, text: &str) {
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let types: BTreeMap<&str, &str> = types.collect();
    for (name, kind) in &types {
        facts.add(&format!("{source} | {name}"), &format!("type={kind}"));
    }
    for sample in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((name, rest)) = sample.split_once(['{', ' ']) else {
            continue;
        };
        let item = format!("{source} | {name}");
        facts.add(&item, "sampled");
        for (label, rest) in rest.split("\",").filter_map(|pair| pair.split_once("=\"")) {
            facts.add(&item, &format!("label={label}"));
            if KEYWORD_LABELS.contains(&label) {
                facts.add(&item, &format!("{label}={}", rest.split('"').next().unwrap()));
            }
        }
    }
}

#[test]
fn schemas_have_names_types_and_keywords_but_no_data() {
    let mut facts = Facts::default();
    add_json(&mut facts, "a", r#"[{"kind": "down", "text": "prose", "by": null, "lag": {"10.0.0.1:1": 5}}]"#);
    add_metrics(&mut facts, "b", "# HELP up prose\n# TYPE up gauge\nup{group=\"g\",state=\"ok\"} 1\n");
    let expected = "\
a => $:array $[]:object single-document
a | $[] => by:any kind:string kind=down lag:object text:string
a | $[].lag => *:number
b | up => label=group label=state sampled state=ok type=gauge
";
    assert_eq!(facts.to_string(), expected);
}
