// Follows a table's change stream on one node at a time.

package trefoil

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/codes"

	"trefoil.example/trefoil.git/client/go/internal/transport"
	"trefoil.example/trefoil.git/client/go/pb"
)

const (
	// Nodes send a batch at least every two seconds. One that only waits for replicas for this long is left too,
	// because it may be cut off from them.
	defaultSilenceMax   = 10 * time.Second
	defaultRetryTimeout = 5 * time.Minute
	// A call has recovered once it has sent this many cursors. The first may precede an event that fails every time.
	recoveryCursors = 2
)

// The errors that end a stream.
var finalCodes = []codes.Code{
	codes.InvalidArgument, codes.NotFound, codes.FailedPrecondition, codes.OutOfRange,
	codes.Unauthenticated, codes.PermissionDenied, codes.Unimplemented,
}

// ChangeView says what the events of a stream contain.
type ChangeView int32

const (
	// RowsView has the current row after each write. Apply its events in order.
	RowsView = ChangeView(pb.ChangeView_CHANGE_VIEW_ROWS)
	// MutationsView has the cells and deletions of each write. Merge them by their timestamps.
	MutationsView = ChangeView(pb.ChangeView_CHANGE_VIEW_MUTATIONS)
)

// ChangeOptions holds the settings for [Client.Changes]. The zero value follows all rows, starting with a snapshot.
type ChangeOptions struct {
	View ChangeView
	// Cursor continues after the batch that had it.
	Cursor []byte
	// EarlierCursors are those of all consumers before Parts changed. They are used if Cursor is empty.
	EarlierCursors [][]byte
	// SkipSnapshot starts a stream without a cursor at the writes that begin after its first cursor has arrived.
	SkipSnapshot bool
	// HistoryOnly makes ChangeBatch.Gaps replace all resets and snapshots. It implies SkipSnapshot.
	//
	// The node refuses it without [MutationsView], because the default view skips values that were overwritten or
	// deleted before it read them.
	HistoryOnly bool
	// Parts consumers divide the table, and Part is the number of this one, from 0.
	Part, Parts int
	// Consumer names the stream in the status and the metrics. The default is the role.
	Consumer string
	// RetryTimeout is how long failures are retried before the last one ends the stream. The default is 5 minutes.
	RetryTimeout time.Duration

	silenceMax time.Duration
}

// Changes follows the changes of a table, named "table" or "keyspace.table", while it is ranged over; see
// docs/changes.md. It ends when the loop is left, or else with an error as its last element.
//
// When its node fails, it calls Config.OnWarning and continues on another one from the last cursor, so events can
// repeat.
func (c *Client) Changes(ctx context.Context, table string, options ChangeOptions) iter.Seq2[ChangeBatch, error] {
	return func(yield func(ChangeBatch, error) bool) {
		request, err := options.request(c.keyspace, table)
		if err != nil {
			yield(ChangeBatch{}, publicError(invalid(err), nil))
			return
		}

		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(c.cluster.Lifetime(), cancel)()

		s := changeStream{client: c, ctx: ctx, options: options, request: request, yield: yield}
		if failure := s.run(); failure != nil {
			yield(ChangeBatch{}, publicError(failure, s.interruption()))
		}
	}
}

// DetailedChanges is the name that the manual of version 0.1.3 teaches for streams with gaps.
//
// Deprecated: Use [Client.Changes].
func (c *Client) DetailedChanges(
	ctx context.Context, table string, options ChangeOptions,
) iter.Seq2[ChangeBatch, error] {
	return c.Changes(ctx, table, options)
}

func (o ChangeOptions) request(keyspace, table string) (*pb.ChangesRequest, error) {
	if before, after, found := strings.Cut(table, "."); found {
		keyspace, table = before, after
	}

	switch parts := cmp.Or(o.Parts, 1); {
	case keyspace == "":
		return nil, fmt.Errorf("the table %s has no keyspace; write keyspace.table, or set Config.Keyspace", table)
	case o.Part < 0 || o.Part >= parts || parts > math.MaxInt32:
		return nil, fmt.Errorf("there is no part %d of %d; ChangeOptions.Part counts from 0", o.Part, parts)
	case o.RetryTimeout < 0:
		return nil, errors.New("ChangeOptions.RetryTimeout must not be negative")
	case !utf8.ValidString(keyspace + "." + table + "." + o.Consumer):
		return nil, errors.New("the names of the table and the consumer must be valid UTF-8")
	}

	request := &pb.ChangesRequest{
		Keyspace: keyspace, Table: table, View: pb.ChangeView(o.View), ValueForm: pb.ValueForm_VALUE_FORM_RAW,
		Cursors: o.EarlierCursors, HistoryOnly: o.HistoryOnly, SkipSnapshot: o.SkipSnapshot,
		Part: uint32(o.Part), Parts: uint32(o.Parts), Consumer: o.Consumer,
	}
	if len(o.Cursor) > 0 {
		request.Cursors = [][]byte{slices.Clone(o.Cursor)}
	}
	return request, nil
}

type changeStream struct {
	client  *Client
	ctx     context.Context
	options ChangeOptions
	request *pb.ChangesRequest
	yield   func(ChangeBatch, error) bool

	// When the current wait for a batch began.
	waitingSince time.Time
	// The nodes left, the retries and the time lost since the last recovery.
	tried   []*transport.Node
	retries int
	failing time.Duration
}

// run returns why the stream ended, or nil if the application left its loop.
func (s *changeStream) run() *transport.Failure {
	for s.interruption() == nil {
		if len(s.tried) >= s.client.cluster.Size() {
			s.tried = nil
		}
		node := s.client.cluster.PickForStream(s.options.Part, s.options.Parts, s.tried)
		if node == nil {
			return transport.Failf(codes.Unavailable, "the client's region has no nodes")
		}

		failure, isOver := s.follow(node)
		s.tried = append(s.tried, node)
		if failure != nil {
			failure.Address = node.Address
		}
		if isOver || failure != nil && s.interruption() == nil && !s.backOff(failure) {
			return failure
		}
	}
	return transport.Failf(codes.Canceled, "%s has ended", s.name())
}

// follow delivers the batches of one call, and reports whether the stream ends with it.
func (s *changeStream) follow(node *transport.Node) (failure *transport.Failure, isOver bool) {
	silenceMax := cmp.Or(s.options.silenceMax, defaultSilenceMax)
	var decoder changeDecoder
	var stalled time.Duration
	cursors := 0

	s.waitingSince = time.Now()
	broken := node.ReadChanges(s.ctx, s.request, silenceMax, func(message *pb.ChangeBatch) bool {
		isStalled := message.WaitingFor != "" && len(message.Events) == 0
		if stalled += time.Since(s.waitingSince); !isStalled {
			stalled = 0
		}

		batch, err := decoder.batch(message, node.Address)
		if err != nil {
			failure = transport.Failf(codes.Internal, "cannot decode %s: %v", s.name(), err)
			isOver = true
			return false
		}

		if batch.Cursor != nil {
			s.request.Cursors = [][]byte{slices.Clone(batch.Cursor)}
			if cursors++; cursors >= recoveryCursors && !isStalled {
				s.tried, s.retries, s.failing = nil, 0, 0
			}
		}
		if stalled > silenceMax {
			s.warn("is waiting on %s: %s", node.Address, batch.WaitingFor)
		}

		isOver = !s.yield(batch, nil)
		s.waitingSince = time.Now()
		return !isOver && stalled <= silenceMax && s.interruption() == nil
	})
	return cmp.Or(failure, broken), isOver
}

// backOff waits until the next call is due. It returns false if the failure ends the stream.
func (s *changeStream) backOff(failure *transport.Failure) bool {
	if slices.Contains(finalCodes, failure.Code) {
		return false
	}

	requested := time.Duration(failure.Detail.GetOverloaded().GetRetryAfterMs()) * time.Millisecond
	delay := requested + transport.Backoff(s.retries)
	s.retries++
	s.failing += time.Since(s.waitingSince) + delay
	if limit := cmp.Or(s.options.RetryTimeout, defaultRetryTimeout); s.failing > limit {
		failure.Message = fmt.Sprintf("%s did not recover within %v: %s", s.name(), limit, failure.Message)
		return false
	}

	s.warn("failed on %s, and is retried: %s", failure.Address, failure.Message)
	transport.Sleep(s.ctx, delay)
	return true
}

func (s *changeStream) name() string {
	return "the change stream of " + s.request.Keyspace + "." + s.request.Table
}

func (s *changeStream) warn(format string, args ...any) {
	if report := s.client.onWarning; report != nil {
		report(s.ctx, s.name()+" "+fmt.Sprintf(format, args...))
	}
}

// interruption returns why the stream must end now, or nil.
func (s *changeStream) interruption() error {
	if s.client.cluster.Lifetime().Err() != nil {
		return ErrClosed
	}
	return s.ctx.Err()
}
