//! Truncation of text, and macros for types that are strings in JSON.

/// Truncates `text` to at most `max_bytes`, at a character boundary.
pub fn truncate(text: &str, max_bytes: usize) -> &str {
    let end = (0..=max_bytes.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}

/// Whether a character is invisible or changes the direction of the text around it. Such characters can make one name
/// look like another.
fn is_deceptive(c: char) -> bool {
    const BLANKS: [char; 8] =
        ['\u{ad}', '\u{61c}', '\u{115f}', '\u{1160}', '\u{2800}', '\u{3164}', '\u{feff}', '\u{ffa0}'];
    BLANKS.contains(&c)
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
        || matches!(c, '\u{e0000}'..='\u{e007f}')
}

/// Whether a character shows as itself. Others can forge a log line, control a terminal, or reorder the text around them.
pub fn is_printable(c: char) -> bool {
    !c.is_control() && !is_deceptive(c)
}

/// A short excerpt of an invalid value, without control characters, for an error message.
pub fn quote(text: &str) -> String {
    text.chars().filter(|c| is_printable(*c)).take(40).collect()
}

/// Implements `Serialize` through `Display`, and `Deserialize` through `FromStr`, for the given types.
#[macro_export]
macro_rules! json_as_text {
    ($($name:ty),+) => { $(
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = <String as serde::Deserialize>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }

        $crate::schema_as_text!($name);
    )+ };
}

/// Describes a type as a string in JSON Schemas.
#[cfg(feature = "schema")]
#[macro_export]
macro_rules! schema_as_text {
    ($name:ty) => {
        impl $crate::schemars::JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(generator: &mut $crate::schemars::SchemaGenerator) -> $crate::schemars::Schema {
                generator.subschema_for::<String>()
            }
        }
    };
}

/// Does nothing: only tests have JSON Schemas.
#[cfg(not(feature = "schema"))]
#[macro_export]
macro_rules! schema_as_text {
    ($name:ty) => {};
}

/// Implements `Display` for the given enums, so that each variant prints as its name in JSON.
#[macro_export]
macro_rules! display_as_in_json {
    ($($name:ty),+) => { $(
        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                serde::Serialize::serialize(self, f)
            }
        }
    )+ };
}
