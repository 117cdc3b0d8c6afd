//! Generates the `OpenAPI` document of the local API from its routes and types.

use std::borrow::Cow;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};
use updraft_test_support::schemas;

use crate::messages::{ApiRequest, ApiResponse, ErrorBody, ResponseLine};
use crate::routes::{NDJSON, ROUTES};
use crate::views::Schema;

const COMPONENTS: &str = "/components/schemas";

impl JsonSchema for Schema {
    fn schema_name() -> Cow<'static, str> {
        "SchemaVersion".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> schemars::Schema {
        json_schema!({"description": "The version of the response's format.", "type": "integer", "const": Self})
    }
}

fn variants<T: JsonSchema>(generator: &mut SchemaGenerator, keyword: &str) -> Vec<Value> {
    T::json_schema(generator).get(keyword).and_then(Value::as_array).expect("an enum").clone()
}

/// Splits the comment of a request into its description and the variant of its response.
fn split_comment(name: &str, request: &Value) -> (String, String) {
    let comment = request["description"].as_str().unwrap_or_default().replace('\n', " ");
    let parts = comment.split_once("`ApiResponse::").and_then(|(before, rest)| Some((before, rest.split_once('`')?)));
    let (before, (variant, after)) =
        parts.unwrap_or_else(|| panic!("end the comment of the request {name} with: Returns `ApiResponse::VARIANT`."));
    let before =
        before.strip_suffix(" Returns ").unwrap_or_else(|| panic!("{name}: write \"Returns\" before the variant"));
    (format!("{before}{}", after.trim_start_matches('.')), variant.to_owned())
}

/// The fields of a `GET` request as parameters of its query.
fn parameters(fields: &Value, generator: &SchemaGenerator) -> Vec<Value> {
    let name = fields["$ref"].as_str().and_then(|target| target.rsplit('/').next());
    let fields = name.map_or(fields, |name| &generator.definitions()[name]);
    let parameter = |(name, schema): (&String, &Value)| {
        let is_required = fields["required"].as_array().is_some_and(|required| required.contains(&json!(name)));
        let mut parameter = json!({"name": name, "in": "query", "required": is_required, "schema": schema});
        if let Some(text) = parameter["schema"].as_object_mut().and_then(|schema| schema.remove("description")) {
            parameter["description"] = text;
        }
        parameter
    };
    fields["properties"].as_object().into_iter().flatten().map(parameter).collect()
}

fn document() -> Value {
    // The contract is that of reading, also for responses: a field that an older node lacks is optional.
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = COMPONENTS.into();
        settings.untagged_enum_variant_titles = true;
    });
    let generator = &mut settings.into_generator();
    let requests = variants::<ApiRequest>(generator, "oneOf");
    let responses = variants::<ApiResponse>(generator, "anyOf");
    let line = generator.subschema_for::<ResponseLine<Value>>();
    let error = generator.subschema_for::<ErrorBody>();
    let mut paths = Map::new();
    for (method, name) in ROUTES {
        let request = requests.iter().find(|request| request["required"][0] == name).expect("each route is a request");
        let (description, variant) = split_comment(name, request);
        let response = responses.iter().find(|response| response["title"] == variant);
        let mut response = response.unwrap_or_else(|| panic!("{name}: there is no ApiResponse::{variant}")).clone();
        response.as_object_mut().expect("a schema").remove("title");
        let mut content = json!({NDJSON: {"schema": line}});
        if name != "events" {
            content["application/json"] = json!({"schema": response});
        }
        let mut operation = json!({
            "operationId": name,
            "description": description,
            "responses": {
                "200": {"description": "The result, or a stream of lines that ends with it.", "content": content},
                "default": {"$ref": "#/components/responses/Error"},
            },
        });
        let fields = &request["properties"][name];
        if method == "GET" {
            operation["parameters"] = parameters(fields, generator).into();
        } else {
            operation["requestBody"] = json!({"required": true, "content": {"application/json": {"schema": fields}}});
        }
        paths.insert(format!("/v1/{name}"), json!({method.to_lowercase(): operation}));
    }
    let error = json!({"type": "object", "properties": {"error": error}, "required": ["error"]});
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Updraft's local API",
            "version": "1",
            "description": "HTTP on the Unix socket `control.sock` in a node's data directory. See docs/api.md.",
        },
        "servers": [{"url": "http://updraft"}],
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "responses": {"Error": {"description": "The request failed.", "content": {"application/json": {"schema": error}}}},
        },
    })
}

#[test]
fn the_document_of_the_api_is_current() {
    schemas::assert_current("openapi.json", document());
}
