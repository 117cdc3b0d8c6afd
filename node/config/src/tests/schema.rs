//! Generates the JSON Schema of `updraft.toml` from the types that read the file.

use std::borrow::Cow;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};
use updraft_test_support::schemas;

use crate::activation::UnitList;
use crate::assigned::FORBIDDEN_KEYS;
use crate::subscription::SubscriptionTable;
use crate::{AssignedTemplate, ConfigLayer};

impl JsonSchema for UnitList {
    fn schema_name() -> Cow<'static, str> {
        "UnitList".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"description": "One unit, or a list of units.", "type": ["string", "array"], "items": {"type": "string"}})
    }
}

impl JsonSchema for AssignedTemplate {
    fn schema_name() -> Cow<'static, str> {
        "AssignedTemplate".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = SubscriptionTable::json_schema(generator);
        let keys = schema.get_mut("properties").and_then(Value::as_object_mut).expect("a table");
        keys.retain(|key, _| !FORBIDDEN_KEYS.contains(&key.as_str()));
        schema.insert("required".into(), json!(["directory"]));
        schema
            .insert("description".into(), json!("A subscription in which `{product}` stands for the product's name."));
        schema
    }
}

#[test]
fn the_schema_of_the_settings_is_current() {
    // Editors for TOML know draft 7 best.
    let mut schema = SchemaSettings::draft07().into_generator().into_root_schema_for::<ConfigLayer>().to_value();
    schema["title"] = json!("updraft.toml");
    schema["description"] = json!("The settings of an Updraft node. `updraft config check` checks their values, too.");
    schemas::assert_current("updraft.schema.json", schema);
}
