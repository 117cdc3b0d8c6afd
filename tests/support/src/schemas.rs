//! The files in `docs/schemas`, which tests generate from the types.

use std::fs;
use std::path::Path;

use serde_json::Value;

/// The environment variable with which the tests write the files instead of comparing them.
const WRITE_VARIABLE: &str = "UPDRAFT_WRITE_SCHEMAS";

/// Joins the wrapped lines of comments, and removes defaults that only say that a field is optional.
fn tidy(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(tidy),
        Value::Object(fields) => {
            fields.retain(|key, value| key != "default" || !value.is_null());
            if let Some(Value::String(text)) = fields.get_mut("description") {
                *text =
                    text.split("\n\n").map(|paragraph| paragraph.replace('\n', " ")).collect::<Vec<_>>().join("\n\n");
            }
            fields.values_mut().for_each(tidy);
        }
        _ => {}
    }
}

/// Compares the file `name` in `docs/schemas` with `generated`, or writes it if the variable says so.
///
/// # Panics
/// If they differ.
pub fn assert_current(name: &str, mut generated: Value) {
    tidy(&mut generated);
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/schemas")).join(name);
    let text = format!("{generated:#}\n");
    if std::env::var_os(WRITE_VARIABLE).is_some() {
        crate::write(&path, &text);
    }
    assert!(
        fs::read_to_string(&path).is_ok_and(|written| written == text),
        "docs/schemas/{name} is outdated; run: {WRITE_VARIABLE}=1 cargo test --workspace --lib tests::schema"
    );
}
