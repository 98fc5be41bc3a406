// Runs a statement or a batch, one page at a time.

package trefoil

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"trefoil.example/trefoil.git/client/go/internal/transport"
	"trefoil.example/trefoil.git/client/go/pb"
)

// How often one attempt prepares its statements on a node that does not know them.
const preparationsMax = 3

type request struct {
	client     *Client
	ctx        context.Context
	options    options
	statements []statement
	// batchKind is nil for a single statement.
	batchKind *BatchKind
	// mistake reports invalid options.
	mistake error

	deadline time.Time
	policy   policy
	message  pb.ExecuteRequest
	lastNode string
}

func (c *Client) newRequest(ctx context.Context, cql string, args []any) *request {
	r := &request{client: c, ctx: ctx, options: c.defaults}
	values := make([]any, 0, len(args))
	for _, arg := range args {
		if option, ok := arg.(Option); ok {
			r.mistake = errors.Join(r.mistake, r.options.set(option))
		} else {
			values = append(values, arg)
		}
	}

	r.statements = []statement{{text: cql, verb: verbOf(cql), args: values}}
	return r
}

// fetch gets the page at the current paging state.
func (r *request) fetch() (page *transport.Page, err error) {
	span := r.startSpan()
	defer func() { r.endSpan(span, err) }()

	r.setDeadline()
	failure := r.bind()
	if failure == nil {
		r.compose()
		failure = r.retry(&r.policy, func(node *transport.Node, until time.Time) (failure *transport.Failure) {
			page, failure = r.attempt(node, until)
			return failure
		})
	}
	if failure != nil {
		return nil, publicError(failure, r.interruption())
	}

	r.client.timestamps.observe(r.client.now(), page.Stamp, page.TimestampUs)

	// No node asks for a new Prepare after a change of the table if other clients have already sent theirs.
	first := &r.statements[0]
	isDescribed := r.policy.readOnly && first.prepared != nil
	if isDescribed && len(page.Columns) > 0 && !sameColumns(first.prepared.Columns, page.Columns) {
		r.client.statements.remove(first.text, first.prepared)
	}
	return page, nil
}

// bind prepares and encodes the statements, unless an earlier page has.
func (r *request) bind() *transport.Failure {
	if r.mistake != nil {
		return invalid(r.mistake)
	}

	for index := range r.statements {
		if failure := r.bindStatement(&r.statements[index]); failure != nil {
			if r.batchKind != nil {
				failure.Message = fmt.Sprintf("statement %d of the batch: %s", index+1, failure.Message)
			}
			return failure
		}
	}
	return nil
}

func (r *request) bindStatement(s *statement) *transport.Failure {
	switch {
	case s.verb == "USE":
		return invalid(errors.New("USE is not supported, because goroutines share the client; set Config.Keyspace"))
	case !s.isPreparable() && len(s.args) > 0:
		return invalid(errors.New("only reads and writes with at most 1 MiB of text take values; use literals"))
	case !s.isPreparable() || s.prepared != nil:
		return nil
	}

	// If the values do not fit a cached description, the table may have changed.
	cached := r.client.statements.get(s.text)
	if cached != nil && s.encode(cached) == nil {
		return nil
	}

	fresh, failure := r.prepare(preparationKey{text: s.text}, cached, r.deadline)
	if failure != nil {
		return failure
	}
	if err := s.encode(fresh); err != nil {
		return invalid(err)
	}
	return nil
}

// compose derives the message and the retry policy. Later calls keep the timestamp and the request ID.
func (r *request) compose() {
	first := &r.statements[0]
	r.policy.target = first.target
	r.policy.readOnly = r.batchKind == nil && first.isReadOnly()

	m := &r.message
	m.Keyspace = r.client.keyspace
	m.Consistency = pb.Consistency(r.options.consistency)
	m.ObservedStamp = r.client.timestamps.observed.Load()
	m.RowForm = pb.RowForm_ROW_FORM_RAW
	m.PageRows = uint32(max(r.options.pageSize, 0))
	m.Unpaged = r.options.pageSize == Unpaged
	m.PagingState = r.options.pagingState
	m.Trace = r.options.trace

	if r.batchKind == nil {
		m.Text, m.PreparedId = first.reference()
		m.Values = first.values
		m.Unset = first.unset
		if first.prepared != nil {
			m.ColumnsId = first.prepared.ColumnsId
		}
	} else {
		m.Batch = &pb.StatementBatch{Kind: pb.StatementBatch_Kind(*r.batchKind)}
		for _, s := range r.statements {
			batched := &pb.BatchedStatement{Values: s.values, Unset: s.unset}
			batched.Text, batched.PreparedId = s.reference()
			m.Batch.Statements = append(m.Batch.Statements, batched)
		}
	}

	r.policy.idempotent = true
	if r.policy.readOnly {
		m.SerialRead = pb.SerialConsistency(r.options.serial)
	} else {
		r.composeWrite()
	}
}

func (r *request) composeWrite() {
	m := &r.message
	m.SerialConsistency = pb.SerialConsistency(r.options.serial)
	if r.options.writeTime != nil {
		m.DefaultTimestampUs = r.options.writeTime
	} else if m.DefaultTimestampUs == nil {
		m.DefaultTimestampUs = new(r.client.timestamps.next(r.client.now()))
	}

	for _, s := range r.statements {
		switch {
		case s.prepared != nil && s.prepared.Idempotent:
		// A request ID fixes the positions of list elements only with a timestamp near the present.
		case s.prepared == nil || !s.prepared.IdempotentWithRequestId || r.options.writeTime != nil:
			r.policy.idempotent = false
		case m.RequestId == nil:
			m.RequestId = make([]byte, 16)
			rand.Read(m.RequestId)
		}
	}
	m.ExpectsIdempotent = r.policy.idempotent
}

// attempt runs the request on one node.
func (r *request) attempt(node *transport.Node, until time.Time) (*transport.Page, *transport.Failure) {
	// A change of the caller's own password would end its Pipe before the answer.
	if first := &r.statements[0]; first.verb == "ALTER" && altersRole(first.text) {
		return node.ExecuteAlone(r.ctx, until, &r.message)
	}

	for range preparationsMax {
		page, failure := node.Execute(r.ctx, until, &r.message)
		if failure == nil || failure.Code != codes.NotFound || failure.Unknown || r.message.Text != "" {
			return page, failure
		}
		if failure := r.prepareOn(node, until); failure != nil {
			return nil, failure
		}

		r.compose()
		if r.policy.unknown && !r.policy.idempotent {
			return nil, transport.Failf(codes.FailedPrecondition, "the statement is no longer safe to retry")
		}
	}
	return nil, &transport.Failure{Code: codes.Aborted, Message: "the node keeps forgetting the statement", Sent: true}
}

// prepareOn prepares the statements on a node, and encodes them again if their markers have changed.
func (r *request) prepareOn(node *transport.Node, until time.Time) (failure *transport.Failure) {
	fresh := map[string]*description{}
	for index := range r.statements {
		s := &r.statements[index]
		if s.prepared == nil {
			continue
		}

		if fresh[s.text] == nil {
			fresh[s.text], failure = r.prepare(preparationKey{s.text, node}, nil, r.attemptDeadline(until))
			if failure != nil {
				return failure
			}
		}
		if d := fresh[s.text]; sameColumns(d.Variables, s.prepared.Variables) {
			s.prepared = d
		} else if err := s.encode(d); err != nil {
			return invalid(err)
		}
	}
	return nil
}
