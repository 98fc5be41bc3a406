//! The start of a connection: OPTIONS, STARTUP and the login, one request at a time.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt;
use trefoil_cql::native::{Envelope, Framing, ProtocolVersion, Request, Response, driver_of};
use trefoil_cql::{Error, ErrorKind};

use super::input::Input;
use crate::api::statements::refused_login;
use crate::auth::{Auth, Call, Login};
use crate::metrics;
use crate::net::connections::Connection;
use crate::net::remote::Remote;

/// The name of a connection's requests in the audit log.
const OPERATION: &str = "Cql/Request";

/// A connection that is ready for statements.
pub(super) struct Established {
    pub(super) version: ProtocolVersion,
    pub(super) framing: Framing,
    pub(super) call: Call,
}

struct Handshake<'a> {
    auth: &'a Arc<Auth>,
    remote: Remote,
    /// Set by STARTUP.
    framing: Option<Framing>,
    call: Option<Call>,
}

/// Answers requests until the client has started the connection and is identified; `None` if it never will be.
pub(super) async fn run(
    auth: &Arc<Auth>,
    socket: &mut Connection,
    input: &mut Input,
) -> io::Result<Option<Established>> {
    let mut handshake = Handshake { auth, remote: socket.remote().clone(), framing: None, call: None };
    loop {
        // The response to STARTUP still has the old framing.
        let framing = handshake.framing.unwrap_or_default();
        let mut out = BytesMut::new();
        let envelope = match input.decode() {
            Ok(Some(envelope)) => envelope,
            Ok(None) if input.fill(socket).await? => continue,
            Ok(None) => return Ok(None),
            Err(fault) => {
                out.extend_from_slice(&fault.response);
                socket.write_all(&framing.wrap(out)).await?;
                return Ok(None);
            }
        };

        let version = envelope.version;
        let answer = handshake.answer(&envelope).await;
        let response = answer.as_ref().map_or_else(Response::Error, |response| *response);
        if let Response::Error(error) = response {
            metrics::cql_error(error.code());
            // Drivers take any error for a wrong password and give up, but they reopen a closed connection.
            if matches!(error.kind, ErrorKind::Overloaded) {
                return Ok(None);
            }
        }

        response.encode(version, envelope.stream, &[], &mut out);
        socket.write_all(&framing.wrap(out)).await?;
        socket.flush().await?;

        let framing = handshake.framing.unwrap_or_default();
        input.decoder.set_framing(framing);
        if let Some(call) = handshake.call.take() {
            call.meter.client.identify(call.role());
            input.decoder.end_handshake();
            return Ok(Some(Established { version, framing, call }));
        }
    }
}

impl Handshake<'_> {
    async fn answer(&mut self, envelope: &Envelope) -> Result<Response<'static>, Error> {
        match (Request::decode(envelope)?, self.framing) {
            (Request::Options, _) => Ok(Response::Supported),
            (Request::Startup(startup), None) => {
                let framing = Framing::negotiate(envelope.version, startup.compression)?;
                self.remote
                    .meter
                    .client
                    .record_handshake(envelope.version as u32, || driver_of(envelope).unwrap_or_default());
                let needs_login = self.auth.needs_login(&self.remote);
                if !needs_login {
                    self.identify(None).await?;
                }
                self.framing = Some(framing);
                Ok(if needs_login { Response::Authenticate } else { Response::Ready })
            }
            (Request::AuthResponse(token), Some(_)) => {
                let malformed = || Error::new(ErrorKind::BadCredentials, "the credentials are not in SASL PLAIN form");
                self.identify(Some(Login::sasl_plain(&token).ok_or_else(malformed)?)).await?;
                Ok(Response::AuthSuccess)
            }
            (_, None) => Err(Error::protocol("the connection has not started; send STARTUP or OPTIONS")),
            (_, Some(_)) => Err(Error::protocol("the connection has not logged in; send AUTH_RESPONSE")),
        }
    }

    async fn identify(&mut self, login: Option<Login>) -> Result<(), Error> {
        self.call = Some(self.auth.authenticate(OPERATION, &self.remote, login).await.map_err(refused_login)?);
        Ok(())
    }
}
