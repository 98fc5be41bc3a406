//! The front ends, one module per protocol. A handler decodes a request, calls one function of [`crate::admin`] or
//! [`crate::coordinate`], and encodes the result. A second client protocol, such as CQL, belongs beside `grpc`.

pub(crate) mod grpc;
pub(crate) mod http;
