// Change streams: decoding, failover and closing. The shared suite kills a real node under one.

package trefoil

import (
	"context"
	"errors"
	"iter"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"

	"trefoil.example/trefoil.git/client/go/pb"
)

const keyColumns = `partition_columns: 1 clustering_columns: 1
	columns {name: "k" type {scalar: SCALAR_TEXT}} columns {name: "c" type {scalar: SCALAR_TINY_INT}}`

// feed scripts one call with batches in text form, codes that end it, channels to wait for, and functions to call.
// Then it is silent.
type feed []any

func (n *fakeNode) ReadChanges(request *pb.ChangesRequest, stream pb.Changes_ReadChangesServer) error {
	n.cluster.openFeeds.Add(1)
	defer n.cluster.openFeeds.Add(-1)
	n.cluster.feedRequests <- request

	for _, step := range <-n.cluster.feeds {
		switch step := step.(type) {
		case codes.Code:
			return status.Error(step, "planned")
		case chan struct{}:
			<-step
		case func():
			step()
		case string:
			batch := new(pb.ChangeBatch)
			if err := prototext.Unmarshal([]byte(step), batch); err != nil {
				panic(err)
			}
			stream.Send(batch)
		}
	}
	<-stream.Context().Done()
	return nil
}

func take[B any](t *testing.T, count int, stream iter.Seq2[B, error]) (batches []B) {
	t.Helper()
	for batch, err := range stream {
		succeed(t, err)
		if batches = append(batches, batch); len(batches) == count {
			break
		}
	}
	return batches
}

func lastError(stream iter.Seq2[ChangeBatch, error]) (err error) {
	for _, err = range stream {
	}
	return err
}

func TestChangesHaveValuesByName(t *testing.T) {
	c := startFake(t, "east")
	c.feeds <- feed{
		`schema {` + keyColumns + ` columns {name: "v" type {scalar: SCALAR_TEXT}}} cursor: "1" complete_through_us: 8
		events {kind: KIND_RESET vnode: 7 reason: RESET_REASON_GAP}
		events {kind: KIND_ROW values: [{raw: "a"}, {raw: "\1"}, {raw: ""}] expires_at_s: [0, 0, 9]}`,
		`events {kind: KIND_DELETE_RANGE values {raw: "a"} range {from {raw: "\5"} from_exclusive: true}}`,
		`schema {` + keyColumns + `
			columns {name: "l" type {list {scalar: SCALAR_TEXT}}} columns {name: "s" type {set {scalar: SCALAR_TEXT}}}
			columns {name: "m" type {map {key {scalar: SCALAR_TEXT} value {scalar: SCALAR_BOOLEAN}}}}
			columns {name: "p" type {udt: "u"} user_types {name: "u" fields {name: "x" type {scalar: SCALAR_TEXT}}}}}
		events {kind: KIND_WRITE cells: [{timestamp_us: 3}, {column: 2 deleted: true},
			{column: 2 path {raw: "0123456789abcdef"} value {raw: "e"}}, {column: 3 path {raw: ""}},
			{column: 4 path {raw: "a"} value {raw: "\1"}}, {column: 5 path {text: "x"} value {raw: "f"}}]}`,
	}
	batches := take(t, 3, c.connect(t, Config{Keyspace: "app"}).Changes(t.Context(), "t", ChangeOptions{}))

	reset, row := batches[0].Events[0], batches[0].Events[1]
	equal(t, batches[0].CompleteThrough.UnixMicro(), 8)
	equal(t, batches[0].Schema.ClusteringKey, []string{"c"})
	equal(t, []any{reset.Kind, reset.Vnode, reset.Reason}, []any{ChangeReset, 7, pb.ResetReason_RESET_REASON_GAP})
	equal(t, row.Row, map[string]any{"k": "a", "c": int8(1), "v": ""})
	equal(t, row.ExpiresAt, map[string]time.Time{"v": time.Unix(9, 0).UTC()})
	typed, err := ScanChange[struct{ C int }](row)
	succeed(t, err)
	equal(t, typed.C, 1)
	_, err = ScanChange[struct{ K, Vee string }](row)
	failWith(t, err, "Vee matches none")
	_, err = ScanChange[struct{ V string }](batches[1].Events[0])
	succeed(t, err)

	equal(t, batches[1].Cursor == nil && batches[1].CompleteThrough.IsZero(), true)
	equal(t, batches[1].Events[0].Range, ChangeRange{Start: []any{int8(5)}, StartExclusive: true, End: []any{}})
	equal(t, batches[2].Events[0].Cells, []ChangedCell{
		{WriteTime: 3}, {Column: "l", Deleted: true}, {Column: "l", Path: UUID([]byte("0123456789abcdef")), Value: "e"},
		{Column: "s", Path: ""}, {Column: "m", Path: "a", Value: true}, {Column: "p", Path: "x", Value: "f"},
	})
	until(t, "leaving the loop ends the call", func() bool { return c.openFeeds.Load() == 0 })
}

func TestChangesContinueFromTheLastCursorInTheirRegion(t *testing.T) {
	c := startFake(t, "west", "east", "east")
	c.feeds <- feed{`cursor: "1"`, ``, codes.Internal}
	c.feeds <- feed{`cursor: "2"`, codes.OK}
	c.feeds <- feed{``}
	warnings := 0
	client := c.connect(t, Config{OnWarning: func(context.Context, string) { warnings++ }})

	options := ChangeOptions{Part: 3, Parts: 4, EarlierCursors: [][]byte{{'a'}, {'b'}}}
	batches := take(t, 4, client.Changes(t.Context(), "app.t", options))
	for index, node := range []int{2, 2, 1, 2} {
		equal(t, batches[index].Node, c.nodes[node].route.Address)
	}
	for _, cursors := range [][][]byte{options.EarlierCursors, {{'1'}}, {{'2'}}} {
		equal(t, (<-c.feedRequests).Cursors, cursors)
	}
	equal(t, warnings, 2)
}

func TestChangesLeaveASilentNodeButWaitForTheApplication(t *testing.T) {
	t.Parallel()
	c := startFake(t, "east", "east")
	resume := make(chan struct{})
	c.feeds <- feed{``, resume, ``}
	c.feeds <- feed{``, codes.NotFound}

	var nodes []string
	options := ChangeOptions{Parts: 2, silenceMax: time.Second}
	for batch := range c.connect(t, Config{}).Changes(t.Context(), "app.t", options) {
		if nodes = append(nodes, batch.Node); len(nodes) == 1 {
			time.Sleep(options.silenceMax * 11 / 10) // The application's work.
			close(resume)
		}
	}
	equal(t, nodes, []string{c.nodes[0].route.Address, c.nodes[0].route.Address, c.nodes[1].route.Address, ""})
}

func TestChangesLeaveANodeThatOnlyWaits(t *testing.T) {
	t.Parallel()
	c := startFake(t, "east", "east")
	var waiting feed
	for index := range 100 {
		due := make(chan struct{})
		time.AfterFunc(time.Duration(index)*100*time.Millisecond, func() { close(due) })
		waiting = append(waiting, due, `waiting_for: "a quorum"`)
	}
	c.feeds <- append(waiting, codes.NotFound)
	c.feeds <- feed{codes.NotFound}

	stream := c.connect(t, Config{}).Changes(t.Context(), "app.t", ChangeOptions{Parts: 2, silenceMax: time.Second})
	failWith(t, lastError(stream), "planned (node "+c.nodes[1].route.Address)
}

func TestChangesEndAtLastingErrors(t *testing.T) {
	c := startFake(t, "east", "east")
	client := c.connect(t, Config{})
	for step, text := range map[any]string{
		codes.OutOfRange: "planned", codes.PermissionDenied: "planned", `events {kind: 99}`: "kind 99",
		`schema {static_columns: 1}`:                  "does not match",
		`events {kind: KIND_ROW values {}}`:           "does not match",
		`events {kind: KIND_ROW expires_at_s: 1}`:     "does not match",
		`events {kind: KIND_WRITE cells {column: 0}}`: "does not match",
	} {
		c.feeds <- feed{step}
		failWith(t, lastError(client.Changes(t.Context(), "app.t", ChangeOptions{})), text)
		<-c.feedRequests
		equal(t, len(c.feedRequests), 0)
	}
	failWith(t, lastError(client.Changes(t.Context(), "app.t", ChangeOptions{Part: 1})), "counts from 0")

	for range 4 {
		c.feeds <- feed{`cursor: "1"`, codes.Internal}
	}
	stream := client.Changes(t.Context(), "app.t", ChangeOptions{RetryTimeout: 50 * time.Millisecond})
	failWith(t, lastError(stream), "did not recover within 50ms: planned")
}

func TestChangesEndWithTheirContextOrClient(t *testing.T) {
	c := startFake(t, "east")
	for _, cause := range []error{context.Canceled, ErrClosed} {
		client := c.connect(t, Config{})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		c.feeds <- feed{}
		go func() {
			<-c.feedRequests
			map[error]func(){context.Canceled: cancel, ErrClosed: client.Close}[cause]()
		}()

		equal(t, errors.Is(lastError(client.Changes(ctx, "app.t", ChangeOptions{})), cause), true)
		until(t, "the call ends", func() bool { return c.openFeeds.Load() == 0 })
	}
}
