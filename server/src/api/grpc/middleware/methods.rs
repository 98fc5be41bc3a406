//! The methods of `trefoil.v1`, and an estimate of the memory that a request takes once it is decoded.
//!
//! An empty element of a list has two bytes on the wire, and up to some hundred in memory. So a message is measured
//! before it is decoded.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::LazyLock;

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use trefoil_proto::FILE_DESCRIPTOR_SET;

/// The memory of a decoded string, of a field, or of all fields of a `oneof`.
const FIELD_BYTES: usize = 48;

/// The decoder refuses messages that are nested more deeply.
const DEPTH_MAX: usize = 100;

static API: LazyLock<Api> = LazyLock::new(Api::describe);

/// One method of a service.
#[derive(Clone, Copy)]
pub(in crate::api::grpc) struct Method {
    /// Whether the client sends a stream of messages.
    pub(super) is_streamed: bool,
    /// The index of the request's type.
    request: usize,
}

#[derive(Default)]
struct Api {
    /// By the path of their calls.
    methods: HashMap<String, Method>,
    /// The fields of each message type, by number.
    types: Vec<BTreeMap<u32, Field>>,
}

#[derive(Clone, Copy)]
struct Field {
    /// The index of its type, if that is a message.
    message: Option<usize>,
    /// The memory that each occurrence adds to a list.
    element_bytes: usize,
    /// Whether one occurrence holds a list of numbers.
    is_packed: bool,
}

impl Method {
    pub(in crate::api::grpc) fn of(path: &str) -> Option<Method> {
        API.methods.get(path).copied()
    }

    /// The memory of the lists in a request, in bytes; `None` if the request is malformed.
    pub(super) fn decoded_bytes(self, request: &[u8]) -> Option<usize> {
        API.measure(self.request, request, 0)
    }
}

/// The estimate for a request to the method at `path`; `None` if it is malformed, or there is no such method.
pub fn request_memory(path: &str, request: &[u8]) -> Option<usize> {
    Method::of(path)?.decoded_bytes(request)
}

impl Api {
    fn describe() -> Api {
        let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("the build has written the descriptors").file;
        let mut messages = Vec::new();
        for file in &files {
            list_messages(&format!(".{}", file.package()), &file.message_type, &mut messages);
        }
        let indices: HashMap<&str, usize> =
            messages.iter().enumerate().map(|(at, (name, _))| (&name[..], at)).collect();

        let describe_field = |field: &FieldDescriptorProto| {
            let message = indices.get(field.type_name()).copied();
            let is_list = field.label() == Label::Repeated;
            let is_packed = is_list && !matches!(field.r#type(), Type::Message | Type::String | Type::Bytes);
            let element_bytes = match message {
                _ if !is_list => 0,
                _ if is_packed => size_of::<u64>(),
                Some(at) => struct_bytes(messages[at].1),
                None => FIELD_BYTES,
            };
            (field.number().unsigned_abs(), Field { message, element_bytes, is_packed })
        };
        let types = messages.iter().map(|(_, message)| message.field.iter().map(describe_field).collect()).collect();

        let mut methods = HashMap::new();
        for (file, service) in files.iter().flat_map(|file| file.service.iter().map(move |service| (file, service))) {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let request = indices[method.input_type()];
                methods.insert(path, Method { is_streamed: method.client_streaming(), request });
            }
        }
        Api { methods, types }
    }

    fn measure(&self, message: usize, mut rest: &[u8], depth: usize) -> Option<usize> {
        if depth > DEPTH_MAX {
            return None;
        }

        let mut bytes = 0;
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            let field = self.types[message].get(&number);
            bytes += field.map_or(0, |field| field.element_bytes);
            let (Some(field), WireType::LengthDelimited) = (field, wire_type) else {
                skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
                continue;
            };

            let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
            let content = rest.split_off(..length)?;
            if let Some(inner) = field.message {
                bytes += self.measure(inner, content, depth + 1)?;
            } else if field.is_packed {
                bytes += length * field.element_bytes;
            }
        }
        Some(bytes)
    }
}

/// Adds `messages` and those that they declare to `list`, with their full names.
fn list_messages<'a>(scope: &str, messages: &'a [DescriptorProto], list: &mut Vec<(String, &'a DescriptorProto)>) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        list_messages(&name, &message.nested_type, list);
        list.push((name, message));
    }
}

fn struct_bytes(message: &DescriptorProto) -> usize {
    let oneofs: BTreeSet<i32> = message.field.iter().filter_map(|field| field.oneof_index).collect();
    let others = message.field.iter().filter(|field| field.oneof_index.is_none()).count();
    FIELD_BYTES * (oneofs.len() + others).max(1)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use trefoil_proto::v1;

    use super::*;

    #[test]
    fn lists_count_about_as_much_as_they_take_and_the_contents_of_values_do_not() {
        let batch = Method::of("/trefoil.v1.Data/Batch").unwrap();
        let measure = |mutations| {
            batch.decoded_bytes(&v1::BatchRequest { mutations, ..v1::BatchRequest::default() }.encode_to_vec()).unwrap()
        };
        let is_near = |estimate: usize, actual: usize| (actual / 2..=actual * 2).contains(&estimate);
        assert!(is_near(measure(vec![v1::Mutation::default(); 1_000]), 1_000 * size_of::<v1::Mutation>()));

        let value = v1::Value { kind: Some(v1::value::Kind::Raw(b"\x12\0".repeat(100).into())) };
        let nested = v1::Mutation { partition: vec![value; 1_000], ..v1::Mutation::default() };
        assert!(is_near(measure(vec![nested]), 1_000 * size_of::<v1::Value>()));

        // The decoder would read the inner field to its end before it noticed that the outer one is too short.
        assert_eq!(batch.decoded_bytes(b"\x12\x02\x12\x02\0\0"), None);
    }
}
