//! Sends an operation that the caller has built, with the client's routing and retries.
//!
//! `trefoil migrate` needs it for values that have no typed form, such as an empty `int`.

use trefoil_model::Token;
use trefoil_proto::v1::Options;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;

use crate::client::{Client, RequestOptions};
use crate::error::Result;
use crate::retry::Repetition;

impl Client {
    /// Sends an operation to a replica of `target`, a keyspace and a token. `build` is called for each attempt.
    pub async fn send_operation(
        &self,
        target: (&str, Token),
        repetition: Repetition,
        build: impl Fn(Options) -> Op,
    ) -> Result<Answer> {
        let shared = &self.shared;
        let request = RequestOptions { repetition, ..RequestOptions::default() };
        let id = shared.next_request_id();
        let operation = || build(shared.options(id, &request, None));
        shared.execute_until(operation(), || Ok(operation()), Some(target), &request, shared.deadline(&request)).await
    }
}
