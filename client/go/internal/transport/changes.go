// One call of Changes.ReadChanges.

package transport

import (
	"context"
	"io"
	"time"

	"google.golang.org/grpc/codes"

	"trefoil.example/trefoil.git/client/go/pb"
)

// ReadChanges passes batches to accept, until that returns false or the call fails. The time in accept does not count
// as silence. The call has its own connection, so that a slow consumer delays no other request.
func (n *Node) ReadChanges(
	ctx context.Context, in *pb.ChangesRequest, silenceMax time.Duration, accept func(*pb.ChangeBatch) bool,
) *Failure {
	conn, failure := n.Dialer.Dial(n.Address)
	if failure != nil {
		return failure
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(n.addressed(ctx))
	defer cancel()
	// This also closes it while accept runs.
	context.AfterFunc(ctx, func() { conn.Close() })

	timer := time.AfterFunc(silenceMax, cancel)
	stream, err := pb.NewChangesClient(conn).ReadChanges(ctx, in)
	if err == nil {
		err = n.confirm(ctx, conn, stream)
	}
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
