//! The `Cql` service of the fake cluster, which applies scripts of plain schema statements.

use tonic::{Request, Response, Status};
use trefoil_meta::cql::{Script, Settings};
use trefoil_proto::convert::schema::ddl;
use trefoil_proto::v1;

use super::Node;

#[tonic::async_trait]
impl v1::cql_server::Cql for Node {
    async fn execute(&self, _: Request<v1::ExecuteRequest>) -> Result<Response<v1::ExecuteResponse>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }

    async fn prepare(&self, _: Request<v1::PrepareRequest>) -> Result<Response<v1::PrepareResponse>, Status> {
        Err(Status::unimplemented("the client uses the pipe"))
    }

    /// Checks nothing in advance, so a dry run finds no problem.
    async fn apply_schema(
        &self,
        request: Request<v1::ApplySchemaRequest>,
    ) -> Result<Response<v1::ApplySchemaResponse>, Status> {
        let request = request.into_inner();
        let mut response = v1::ApplySchemaResponse::default();
        if request.dry_run {
            return Ok(Response::new(response));
        }

        for item in Script::parse(&request.text, &Settings::default()).items {
            let plain = item.statement.to_plain().expect("the fake cluster knows only plain statements");
            match self.cluster.apply(ddl(&plain)) {
                Ok(applied) => {
                    response.results.push(v1::StatementResult { statement: item.statement.title(), applied })
                }
                Err(error) => {
                    response.failure = Some(error);
                    break;
                }
            }
        }
        Ok(Response::new(response))
    }
}
