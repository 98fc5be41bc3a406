//! The two kinds of connection that carry a link's messages: a gRPC stream, and from cluster level 3 on plain frames.

use tonic::transport::Channel;
use tonic::{Status, Streaming};
use trefoil_model::NodeId;
use trefoil_proto::convert::batch;
use trefoil_proto::v1::PeerMessage;
use trefoil_proto::v1::peer_client::PeerClient as Stub;

use super::frames::{self, FrameReader, FrameWriter};
use super::queue::Outgoing;
use super::rpc;
use crate::net::dial;
use crate::net::segments::SegmentCounter;
use crate::net::transport::Transport;

/// A connection on which no message has been sent yet.
pub(super) enum Dialled {
    Grpc(Channel),
    Frames(FrameReader, FrameWriter, SegmentCounter),
}

/// The messages of the other side.
pub(super) enum Incoming {
    Grpc(Box<Streaming<PeerMessage>>),
    Frames(FrameReader),
}

impl Dialled {
    pub(super) async fn open(
        transport: &Transport,
        address: &str,
        node: NodeId,
        is_framed: bool,
    ) -> Result<Dialled, String> {
        let endpoint = dial::endpoint(address)?;
        if !is_framed {
            let connected = endpoint.connect_with_connector(dial::connector(transport, Some(node))).await;
            return connected.map(Dialled::Grpc).map_err(|error| with_causes(&error));
        }

        let connected = dial::connect(transport, endpoint.uri().clone(), Some(node)).await;
        let (stream, counter) = connected.map_err(|error| with_causes(&*error))?;
        let (reader, writer) = frames::split(stream);
        Ok(Dialled::Frames(reader, writer, counter))
    }

    /// The socket's segment counter, which is valid for as long as this connection's [`Incoming`] exists. It is `None`
    /// for a gRPC channel, which hides its socket.
    pub(super) fn segment_counter(&self) -> Option<SegmentCounter> {
        match self {
            Dialled::Grpc(_) => None,
            Dialled::Frames(.., counter) => Some(*counter),
        }
    }

    /// Starts to send `outgoing`, and waits for the other side's first message.
    pub(super) async fn start(self, mut outgoing: Outgoing) -> Result<(Incoming, PeerMessage), String> {
        match self {
            Dialled::Grpc(channel) => {
                let mut stub = rpc::stub(Stub::new(channel));
                let mut replies = stub.link(outgoing).await.map_err(reason)?.into_inner();
                let first = replies.message().await.map_err(reason)?.unwrap_or_default();
                Ok((Incoming::Grpc(Box::new(replies)), first))
            }
            Dialled::Frames(mut reader, writer, _) => {
                reader.spawn_writer(async move { writer.send(&mut outgoing).await });
                let first = reader.first().await?;
                if first.refusal.is_empty() { Ok((Incoming::Frames(reader), first)) } else { Err(first.refusal) }
            }
        }
    }
}

impl Incoming {
    /// The next message, decompressed; `None` once the other side has finished. Cancelling this loses nothing.
    pub(super) async fn message(&mut self) -> Result<Option<PeerMessage>, String> {
        let message = match self {
            Incoming::Grpc(stream) => stream.message().await.map_err(reason)?,
            Incoming::Frames(reader) => reader.message().await?,
        };
        message.map(batch::decompress).transpose()
    }

    /// Whether any bytes have arrived since the last call. A gRPC stream shows only complete messages.
    pub(super) fn take_progress(&mut self) -> bool {
        match self {
            Incoming::Grpc(_) => false,
            Incoming::Frames(reader) => std::mem::take(&mut reader.has_read),
        }
    }

    /// Takes no more messages, and keeps the connection open for this side's last ones.
    pub(super) async fn finish(self) {
        if let Incoming::Frames(reader) = self {
            reader.linger().await;
        }
    }
}

fn reason(status: Status) -> String {
    status.message().to_owned()
}

/// An error with its causes, since tonic's own text is "transport error".
fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
