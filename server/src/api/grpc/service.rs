//! Implements a generated service trait from `async fn`s, like `tonic::async_trait` but faster to compile.
//!
//! The trait's methods have lifetime bounds, under which rustc does not cache that a type is `Send`. With `async_trait`
//! it proves that again for the node's whole state in every method, which triples the time to check this crate. Here
//! each future is boxed in a function without such bounds.

/// Use as `#[apply(service!)]` on an `impl` of associated types and then methods. Methods cannot name `Self::Type`.
macro_rules! service {
    (impl $service:ident for $handler:ident {
        $(type $stream:ident = $stream_type:ty;)*
        $(async fn $method:ident(&$this:ident, $request:tt: $input:ty $(,)?) -> $output:ty $body:block)*
    }) => {
        impl $handler {
            $(async fn $method(&$this, $request: $input) -> $output $body)*
        }

        impl $service for $handler {
            $(type $stream = $stream_type;)*
            $(fn $method<'a: 'b, 'b>(&'a self, request: $input) -> futures_util::future::BoxFuture<'b, $output> {
                fn boxed(handler: &$handler, request: $input) -> futures_util::future::BoxFuture<'_, $output> {
                    Box::pin(handler.$method(request))
                }
                boxed(self, request)
            })*
        }
    };
}

pub(crate) use {macro_rules_attribute::apply, service};
