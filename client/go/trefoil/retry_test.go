// Outcomes and retries, against scripted nodes.

package trefoil

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"trefoil.example/trefoil.git/client/go/pb"
)

const (
	unknown    = pb.Outcome_OUTCOME_UNKNOWN
	notApplied = pb.Outcome_OUTCOME_NOT_APPLIED
)

func begin(ctx context.Context, client *Client, cql string, args ...any) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := client.Exec(ctx, cql, args...)
		done <- err
	}()
	return done
}

func expectError(t *testing.T, err error, code codes.Code, outcome pb.Outcome) {
	t.Helper()
	failure, _ := errors.AsType[*Error](err)
	if failure == nil || failure.Code != code || errors.Is(err, ErrUnknownOutcome) != (outcome == unknown) {
		t.Fatalf("expected %v with %v, found %v (%#v)", code, outcome, err, failure)
	}
}

// Each request fails once with a transient error. A retry must be identical, and is then refused for good.
func TestOnlySafeRequestsAreRetried(t *testing.T) {
	cluster := startFake(t, "eu", "eu")
	client := cluster.connect(t, Config{})

	for _, c := range []struct {
		cql          string
		args         []any
		first, final pb.Outcome
		isRetried    bool
		idBytes      int
	}{
		{read, []any{key}, unknown, notApplied, true, 0},
		{write, []any{key}, unknown, unknown, true, 0},
		{push, []any{key}, unknown, unknown, true, 16},
		{push, []any{key, WriteTime(1)}, unknown, unknown, false, 0},
		{increment, []any{key}, pb.Outcome_OUTCOME_UNSPECIFIED, unknown, false, 0},
		{increment, []any{key}, notApplied, notApplied, true, 0},
		{"TRUNCATE t", nil, unknown, unknown, false, 0},
	} {
		done := begin(t.Context(), client, c.cql, c.args...)
		first := <-cluster.received
		equal(t, len(first.GetExecute().RequestId), c.idBytes)
		equal(t, first.GetExecute().DefaultTimestampUs == nil, c.cql == read)
		first.fail(codes.Aborted, c.first)

		select {
		case err := <-done:
			equal(t, false, c.isRetried)
			expectError(t, err, codes.Aborted, c.final)
		case second := <-cluster.received:
			equal(t, true, c.isRetried)
			equal(t, proto.Equal(first.GetExecute(), second.GetExecute()), true)
			second.fail(codes.PermissionDenied, notApplied)
			expectError(t, <-done, codes.PermissionDenied, c.final)
		}
	}
}

func TestNotFoundWithAnUnknownOutcomeIsNotSentAgain(t *testing.T) {
	cluster := startFake(t, "eu")
	done := begin(t.Context(), cluster.connect(t, Config{}), increment, key)
	(<-cluster.received).fail(codes.NotFound, unknown)

	select {
	case err := <-done:
		expectError(t, err, codes.NotFound, unknown)
	case <-cluster.received:
		t.Fatal("the increment was sent twice")
	}
}

func TestAnInterruptedWriteIsUnknownOnlyAfterSending(t *testing.T) {
	for _, cause := range []error{context.Canceled, ErrClosed} {
		cluster := startFake(t, "eu")
		client := cluster.connect(t, Config{})
		ctx, cancel := context.WithCancel(t.Context())
		done := begin(ctx, client, increment, key)
		<-cluster.received

		map[error]func(){context.Canceled: cancel, ErrClosed: client.Close}[cause]()
		sent := <-done
		equal(t, errors.Is(sent, cause) && errors.Is(sent, ErrUnknownOutcome), true)

		unsent := <-begin(ctx, client, increment, key)
		expectError(t, unsent, codes.Canceled, notApplied)
		equal(t, errors.Is(unsent, cause), true)
	}
}

func TestADisconnectedNodeCausesNoUnknownOutcome(t *testing.T) {
	cluster := startFake(t, "eu")
	client := cluster.connect(t, Config{})
	done := begin(t.Context(), client, increment, key)
	(<-cluster.received).node.server.Stop()
	expectError(t, <-done, codes.Unavailable, unknown)

	err := <-begin(t.Context(), client, increment, key, Timeout(50*time.Millisecond))
	equal(t, errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrUnknownOutcome), true)
}

func TestAScanLeavesASilentNodeAndMayThenBeSlow(t *testing.T) {
	cluster := startFake(t, "eu", "eu")
	done := begin(t.Context(), cluster.connect(t, Config{AttemptTimeout: time.Second}), fullScan, key)
	first := <-cluster.received
	second := <-cluster.received

	equal(t, first.node != second.node && first.TimeoutMs <= 1000 && second.TimeoutMs > 60_000, true)
	second.succeed(nil)
	succeed(t, <-done)
}

func TestRetriesHonorTheNodesDelayAndTheBudget(t *testing.T) {
	cluster := startFake(t, "eu")
	client := cluster.connect(t, Config{})
	done := begin(t.Context(), client, read, key)

	detail := &pb.ErrorDetail{Kind: &pb.ErrorDetail_Overloaded{Overloaded: &pb.OverloadedDetail{RetryAfterMs: 200}}}
	overloaded := &pb.Error{Code: uint32(codes.ResourceExhausted), Detail: detail}
	begun := time.Now()
	(<-cluster.received).answer(&pb.PipeAnswer{Result: &pb.PipeAnswer_Error{Error: overloaded}})
	second := <-cluster.received
	equal(t, time.Since(begun) >= 200*time.Millisecond, true)

	for client.budget.withdraw() {
	}
	second.fail(codes.Unavailable, notApplied)
	expectError(t, <-done, codes.Unavailable, notApplied)

	for range requestsPerRetry {
		client.budget.deposit()
	}
	equal(t, []bool{client.budget.withdraw(), client.budget.withdraw()}, []bool{true, false})
}
