//! The values of DSBulk with its default settings: booleans are 1 and 0, blobs are Base64, and collections are JSON.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use trefoil_model::{Type, Value};

use crate::values::{json, text};

/// Reads a blob in Base64 or hexadecimal. A text that has both forms is refused, unless [`print`] writes it.
pub fn blob(text: &str) -> Result<Value, String> {
    match (json::parse_text(text, &Type::Blob), BASE64_STANDARD.decode(text)) {
        (Ok(value), Ok(bytes)) if with_base64(&value) != value => Err(format!(
            "{} is both Base64 and hexadecimal; for Base64 write {}, or import hexadecimal with --dialect standard",
            text::shown(text),
            text::hex(&bytes)
        )),
        (Ok(value), _) => Ok(value),
        (_, Ok(bytes)) => Ok(Value::Blob(bytes.into())),
        _ => Err(format!("{} is not a valid blob; expected Base64, or 0x and hex digits", text::shown(text))),
    }
}

/// Writes a value.
pub fn print(value: &Value, ty: &Type, out: &mut String) {
    match value {
        Value::Boolean(value) => out.push(if *value { '1' } else { '0' }),
        // DSBulk splits a vector at a comma with a space.
        Value::List(elements) if matches!(ty, Type::Vector { .. }) => {
            out.push('[');
            for (at, (element, ty)) in elements.iter().zip(ty.part(0).into_iter().cycle()).enumerate() {
                out.push_str(if at > 0 { ", " } else { "" });
                json::print_value(&with_base64(element), ty, out);
            }
            out.push(']');
        }
        _ if ty.any(&mut |part| *part == Type::Blob) => json::print_text(&with_base64(value), ty, out),
        _ => json::print_text(value, ty, out),
    }
}

/// Replaces blobs with their Base64, except where that would be read as hexadecimal.
fn with_base64(value: &Value) -> Value {
    match value {
        Value::Blob(bytes) => match BASE64_STANDARD.encode(bytes) {
            encoded if encoded.starts_with("0x") || encoded.starts_with("0X") => value.clone(),
            encoded => Value::Text(encoded),
        },
        Value::List(values) | Value::Set(values) => Value::List(values.iter().map(with_base64).collect()),
        Value::Map(pairs) => Value::Map(pairs.iter().map(|(key, of)| (with_base64(key), with_base64(of))).collect()),
        Value::Tuple(parts) => Value::Tuple(parts.iter().map(|part| part.as_ref().map(with_base64)).collect()),
        other => other.clone(),
    }
}
