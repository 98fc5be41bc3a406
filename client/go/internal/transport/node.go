// Keeps one node connected, and tracks its health.

package transport

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"trefoil.example/trefoil.git/client/go/pb"
)

const (
	// After a transient failure, other nodes are preferred for this long.
	penalty = time.Second
	// The delay after a refused login, since each one costs the node a password hash.
	refusedDelay = 5 * time.Second
)

// Node is the connection to one node.
type Node struct {
	Address string
	// Cluster is the ID of the cluster that the node must belong to.
	Cluster []byte
	// Region is set if the address does not identify a node. Every connection must then lead to a node of that region.
	Region string
	Dialer *Dialer
	// StandBy, if set, delays each attempt to connect until it returns.
	StandBy func(context.Context)

	pipe           atomic.Pointer[pipe]
	connectFailure atomic.Pointer[Failure]
	failedAt       atomic.Pointer[time.Time]
}

// Connected reports whether the node has accepted a Pipe that is still open.
func (n *Node) Connected() bool { return n.pipe.Load() != nil }

// ConnectFailure returns why the latest attempt to connect failed, or nil.
func (n *Node) ConnectFailure() *Failure { return n.connectFailure.Load() }

// Stalled reports whether the node has sent nothing since an operation timed out, or for too long after a
// cancelled one.
func (n *Node) Stalled() bool {
	p := n.pipe.Load()
	return p != nil && p.stalled.Load()
}

// JustFailed reports whether an operation has recently had a transient failure, or was cancelled after a long wait.
func (n *Node) JustFailed() bool {
	at := n.failedAt.Load()
	return at != nil && time.Since(*at) < penalty
}

// Run connects and reconnects until the context ends. It calls changed after every attempt.
func (n *Node) Run(ctx context.Context, changed func()) {
	for retries := 0; ; retries++ {
		if n.StandBy != nil {
			n.StandBy(ctx)
		}
		if ctx.Err() != nil {
			return
		}

		begun := time.Now()
		failure := n.serve(ctx, changed)
		if failure == nil && time.Since(begun) > backoffMax {
			retries = 0
		}
		n.connectFailure.Store(failure)
		changed()

		if failure != nil && !failure.Transient() {
			Sleep(ctx, refusedDelay)
		}
		Sleep(ctx, Backoff(retries))
	}
}

// serve runs one connection to its end. It returns a failure if the node did not accept it.
func (n *Node) serve(ctx context.Context, connected func()) *Failure {
	conn, failure := n.Dialer.Dial(n.Address)
	if failure != nil {
		return failure
	}
	defer conn.Close()

	var sender sync.WaitGroup
	defer sender.Wait()
	ctx, cancel := context.WithCancel(n.addressed(ctx))
	defer cancel()

	timer := time.AfterFunc(ConnectTimeout, cancel)
	stream, err := n.openPipe(ctx, conn)
	if !timer.Stop() {
		return Failf(codes.Unavailable, "the node did not respond within %v", ConnectTimeout)
	}
	if err != nil {
		return FromStatus(err)
	}

	p := newPipe(stream)
	sender.Go(p.send)
	n.connectFailure.Store(nil)
	n.pipe.Store(p)
	connected()

	p.cause = p.receive()
	n.pipe.Store(nil)
	close(p.ended)
	return nil
}

func (n *Node) openPipe(ctx context.Context, conn *grpc.ClientConn) (grpc.ClientStream, error) {
	stream, err := pb.NewDataClient(conn).Pipe(ctx, grpc.ForceCodecV2(rawCodec{}))
	if err != nil {
		return nil, err
	}
	return stream, n.confirm(ctx, conn, stream)
}

// Prepare makes one attempt to prepare a statement.
func (n *Node) Prepare(ctx context.Context, until time.Time, in *pb.PrepareRequest) (*pb.PrepareResponse, *Failure) {
	out := new(pb.PrepareResponse)
	result, failure := n.do(ctx, until, fieldPrepare, in)
	if failure == nil && proto.Unmarshal(result, out) != nil {
		failure = malformed()
	}
	if failure != nil {
		failure.Unknown = false
	}
	return out, failure
}

// Execute makes one attempt to run a statement.
func (n *Node) Execute(ctx context.Context, until time.Time, in *pb.ExecuteRequest) (*Page, *Failure) {
	result, failure := n.do(ctx, until, fieldExecute, in)
	if failure != nil {
		return nil, failure
	}
	return parsePage(result)
}

// ExecuteAlone is like Execute for a statement without rows, on a connection of its own.
func (n *Node) ExecuteAlone(ctx context.Context, until time.Time, in *pb.ExecuteRequest) (*Page, *Failure) {
	conn, failure := n.Dialer.Dial(n.Address)
	if failure != nil {
		return nil, failure
	}
	defer conn.Close()
	ctx, cancel := context.WithDeadline(n.addressed(ctx), until)
	defer cancel()
	if err := n.checkIdentity(ctx, conn); err != nil {
		return nil, FromStatus(err)
	}

	page := new(Page)
	if err := conn.Invoke(ctx, pb.Cql_Execute_FullMethodName, in, &page.ExecuteResponse); err != nil {
		return nil, FromStatus(err).afterSending()
	}
	return page, nil
}

func (n *Node) do(ctx context.Context, until time.Time, field protowire.Number, in proto.Message) ([]byte, *Failure) {
	request, err := proto.Marshal(in)
	if err != nil {
		return nil, Failf(codes.InvalidArgument, "cannot encode the request: %v", err)
	}
	if len(request)+framingBytesMax > messageBytesMax {
		return nil, Failf(codes.OutOfRange, "the request exceeds %d MiB; send less at once", messageBytesMax>>20)
	}

	p := n.pipe.Load()
	if p == nil {
		return nil, Failf(codes.Unavailable, "the connection was lost")
	}

	c := &call{field: field, request: request, begun: time.Now(), deadline: until}
	result, failure := p.do(ctx, c)
	if failure != nil && c.deservesPenalty(failure) {
		n.failedAt.Store(new(time.Now()))
	}
	return result, failure
}
