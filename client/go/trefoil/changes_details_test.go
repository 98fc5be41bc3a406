// Change streams: gaps, progress, the expiry of elements, and flow control.

package trefoil

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"trefoil.example/trefoil.git/client/go/pb"
)

const collectionSchema = `schema {partition_columns: 1 columns {name: "k" type {scalar: SCALAR_TEXT}}
	columns {name: "l" type {list {scalar: SCALAR_TEXT}}} columns {name: "s" type {set {scalar: SCALAR_TEXT}}}
	columns {name: "m" type {map {key {scalar: SCALAR_TINY_INT} value {scalar: SCALAR_TEXT}}}}
	columns {name: "p" type {udt: "u"} user_types {name: "u" fields {name: "z" type {scalar: SCALAR_TEXT}}
		fields {name: "a" type {scalar: SCALAR_TEXT}} fields {name: "n" type {scalar: SCALAR_TEXT}}}}}`

func TestEveryCallHasTheSnapshotOptions(t *testing.T) {
	c := startFake(t, "east", "east")
	client := c.connect(t, Config{})
	c.feeds <- feed{codes.Internal}
	c.feeds <- feed{``}
	take(t, 1, client.Changes(t.Context(), "app.t", ChangeOptions{HistoryOnly: true}))
	for range 2 {
		request := <-c.feedRequests
		equal(t, []bool{request.HistoryOnly, request.SkipSnapshot}, []bool{true, false})
	}

	for _, skip := range []bool{false, true} {
		c.feeds <- feed{``}
		take(t, 1, client.Changes(t.Context(), "app.t", ChangeOptions{SkipSnapshot: skip}))
		request := <-c.feedRequests
		equal(t, []bool{request.HistoryOnly, request.SkipSnapshot}, []bool{false, skip})
	}
}

func TestChangesHaveProgressAndGaps(t *testing.T) {
	c := startFake(t, "east")
	c.feeds <- feed{
		`cursor: "1" followed_through_us: 8 completed_snapshots: [0, 5]
		gaps {vnode: 7 reason: RESET_REASON_REPLACED} gaps {vnode: 2 reason: RESET_REASON_GAP}`,
		``,
	}
	batches := take(t, 2, c.connect(t, Config{}).DetailedChanges(t.Context(), "app.t", ChangeOptions{}))

	equal(t, batches[0].Cursor, []byte("1"))
	equal(t, batches[0].FollowedThrough, time.UnixMicro(8).UTC())
	equal(t, batches[0].CompletedSnapshots, []int{0, 5})
	equal(t, batches[0].Gaps, []ChangeGap{
		{Vnode: 7, Reason: pb.ResetReason_RESET_REASON_REPLACED}, {Vnode: 2, Reason: pb.ResetReason_RESET_REASON_GAP},
	})
	equal(t, batches[1], ChangeBatch{Events: []ChangeEvent{}, Schema: batches[0].Schema, Node: batches[0].Node})
}

func TestElementExpiriesHaveTheKeysOfTheirElements(t *testing.T) {
	c := startFake(t, "east")
	// The user-defined value omits its last field.
	c.feeds <- feed{collectionSchema + `events {kind: KIND_ROW values: [{raw: "k"},
			{raw: "\0\0\0\2\0\0\0\1y\0\0\0\1x"}, {raw: "\0\0\0\2\0\0\0\1x\0\0\0\1y"},
			{raw: "\0\0\0\2\0\0\0\1\377\0\0\0\1x\0\0\0\1\1\0\0\0\1y"}, {raw: "\0\0\0\1x\0\0\0\1y"}]
		element_expiries: [{column: 1 expires_at_s: [1, 0]}, {column: 2 expires_at_s: [0, 2]},
			{column: 3 expires_at_s: [4, 3]}, {column: 4 expires_at_s: [5, 6, 0]}]}
		events {kind: KIND_ROW values {raw: "k"}}`}
	events := take(t, 1, c.connect(t, Config{}).Changes(t.Context(), "app.t", ChangeOptions{}))[0].Events

	expiring := func(key any, seconds int64) ElementExpiry {
		return ElementExpiry{Key: key, ExpiresAt: time.Unix(seconds, 0).UTC()}
	}
	equal(t, events[0].ElementExpiries, map[string][]ElementExpiry{
		"l": {expiring(0, 1), {Key: 1}},
		"s": {{Key: "x"}, expiring("y", 2)},
		"m": {expiring(int8(-1), 4), expiring(int8(1), 3)},
		"p": {expiring("z", 5), expiring("a", 6), {Key: "n"}},
	})
	equal(t, events[1].ElementExpiries, nil)

	typed, err := ScanChange[struct{ M map[int8]string }](events[0])
	succeed(t, err)
	equal(t, typed.M[events[0].ElementExpiries["m"][0].Key.(int8)], "x")
}

func TestElementExpiriesMustMatchTheirValue(t *testing.T) {
	c := startFake(t, "east")
	client := c.connect(t, Config{})
	for expiries, text := range map[string]string{
		`column: 2 expires_at_s: 1`:      "does not match",
		`column: 0 expires_at_s: 1`:      "column k: the node sent 1 expiry times for 0 elements",
		`column: 1 expires_at_s: [1, 2]`: "column l: the node sent 2 expiry times for 1 elements",
		`column: 1`:                      "column l: the node sent 0 expiry times for 1 elements",
	} {
		c.feeds <- feed{collectionSchema + `events {kind: KIND_ROW values: [{raw: "k"}, {raw: "\0\0\0\1\0\0\0\1x"}]
			element_expiries {` + expiries + `}}`, codes.NotFound}
		failWith(t, lastError(client.Changes(t.Context(), "app.t", ChangeOptions{})), text)
	}
}

func TestChangesReadLittleAheadOfTheApplication(t *testing.T) {
	t.Parallel()
	const (
		batchBytes  = 16 << 10
		batchCount  = 128
		windowBytes = 256 << 10
		// The fake node's gRPC queues 64 KiB besides, and one batch may exceed each limit.
		aheadBytesMax = windowBytes + 64<<10 + 2*batchBytes
	)
	ofSize := func(bytes int) string { return fmt.Sprintf("cursor: %q", strings.Repeat("x", bytes)) }

	// The first batch exceeds the window, which must neither block it nor stay enlarged.
	c := startFake(t, "east")
	script := feed{ofSize(4 * windowBytes)}
	var aheadBytes atomic.Int64
	for range batchCount {
		script = append(script, ofSize(batchBytes), func() { aheadBytes.Add(batchBytes) })
	}
	c.feeds <- append(script, codes.NotFound)

	received := 0
	for _, err := range c.connect(t, Config{}).Changes(t.Context(), "app.t", ChangeOptions{}) {
		if err != nil {
			break
		}
		if received > 0 {
			aheadBytes.Add(-batchBytes)
		}

		if received == 0 || received == batchCount/2 {
			// gRPC returns the window to the sender a quarter at a time.
			until(t, "the window is full", func() bool { return aheadBytes.Load() >= windowBytes*3/4 })
			time.Sleep(300 * time.Millisecond) // The application's work.
			if ahead := aheadBytes.Load(); ahead > aheadBytesMax {
				t.Fatalf("the node sent %d KiB ahead of the application", ahead>>10)
			}
		}
		received++
	}
	equal(t, received, 1+batchCount)
}
