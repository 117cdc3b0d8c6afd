//! Application data about a target, stored compactly.

use std::fmt;

use serde_json::Value;

use crate::canonical;

/// The field `custom` of a target (TUF 4.5): any JSON.
///
/// Stored as text, because the parsed value takes six times the memory. A node keeps this field for every listed
/// release, but parses it only when the list of releases changes.
#[derive(Clone, PartialEq, Eq)]
pub struct CustomJson(Box<str>);

impl CustomJson {
    /// Stores `value` as JSON text.
    ///
    /// # Panics
    /// Never: encoded JSON is valid UTF-8.
    pub fn new(value: &Value) -> Self {
        let json = canonical::escape_controls(canonical::encode(value));
        Self(String::from_utf8(json).expect("JSON of text is text").into())
    }

    /// Parses the stored value.
    ///
    /// # Panics
    /// If the value was nested deeper than the JSON parser allows.
    pub fn value(&self) -> Value {
        serde_json::from_str(&self.0).expect("it was written from a value")
    }
}

impl fmt::Debug for CustomJson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl serde::Serialize for CustomJson {
    fn serialize<S: serde::Serializer>(&self, writer: S) -> Result<S::Ok, S::Error> {
        self.value().serialize(writer)
    }
}

impl<'de> serde::Deserialize<'de> for CustomJson {
    fn deserialize<D: serde::Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        Value::deserialize(reader).map(|value| Self::new(&value))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_round_trips() {
        for value in [json!(null), json!([1, -1, u64::MAX]), json!({"b": "one\n\ttwo\u{7f}\"\\é", "a": {"": []}})] {
            let custom = CustomJson::new(&value);
            assert_eq!(custom.value(), value);
            assert_eq!(serde_json::from_value::<CustomJson>(value.clone()).expect("any JSON"), custom);
            assert_eq!(canonical::value_of(&custom), value);
        }
    }
}
