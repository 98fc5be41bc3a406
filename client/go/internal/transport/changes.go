// One call of Changes.ReadChanges.

package transport

import (
	"context"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"trefoil.example/trefoil.git/client/go/pb"
)

// The unread bytes of a call. A new write waits for this much of a snapshot. gRPC exceeds the window only for the batch
// that is being received, and the next one is not received until accept has returned.
const changesWindowBytes = 256 << 10

// ReadChanges passes batches to accept, until that returns false or the call fails. The time in accept does not count
// as silence. The call has its own connection, so that a slow consumer delays no other request.
func (n *Node) ReadChanges(
	ctx context.Context, in *pb.ChangesRequest, silenceMax time.Duration, accept func(*pb.ChangeBatch) bool,
) *Failure {
	conn, failure := n.Dialer.dialWithWindow(n.Address, changesWindowBytes)
	if failure != nil {
		return failure
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(n.addressed(ctx))
	defer cancel()
	// This also closes it while accept runs.
	context.AfterFunc(ctx, func() { conn.Close() })

	timer := time.AfterFunc(silenceMax, cancel)
	stream, err := n.openChanges(ctx, conn, in)
	for err == nil {
		var batch *pb.ChangeBatch
		if batch, err = stream.Recv(); err != nil || !timer.Stop() {
			break
		}
		if !accept(batch) {
			return nil
		}
		timer.Reset(silenceMax)
	}

	switch {
	case !timer.Stop():
		return Failf(codes.Unavailable, "the node sent nothing for %v", silenceMax)
	case err == io.EOF:
		return Failf(codes.Unavailable, "the node closed the stream")
	}
	return FromStatus(err)
}

func (n *Node) openChanges(
	ctx context.Context, conn *grpc.ClientConn, in *pb.ChangesRequest,
) (pb.Changes_ReadChangesClient, error) {
	// A node of another region would refuse the cursor before confirm runs, and that error ends a stream for good.
	if n.Region != "" {
		if err := n.checkIdentity(ctx, conn); err != nil {
			return nil, err
		}
	}

	stream, err := pb.NewChangesClient(conn).ReadChanges(ctx, in)
	if err != nil {
		return nil, err
	}
	return stream, n.confirm(ctx, conn, stream)
}
