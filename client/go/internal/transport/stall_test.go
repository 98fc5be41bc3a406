// Which abandoned operations count against a node. The tests run on virtual time.

package transport

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"trefoil.example/trefoil.git/client/go/pb"
)

const never = time.Hour

// delayedStream answers each operation after the delay for its kind.
type delayedStream struct {
	grpc.ClientStream
	pipe             *pipe
	execute, prepare time.Duration
}

func (s *delayedStream) Context() context.Context { return context.Background() }

func (s *delayedStream) SendMsg(message any) error {
	var request pb.PipeRequest
	err := proto.Unmarshal(message.([]byte), &request)
	for _, operation := range request.Operations {
		delay := s.execute
		if operation.GetPrepare() != nil {
			delay = s.prepare
		}
		time.AfterFunc(delay, func() { s.pipe.deliver(answer{id: operation.Id, field: fieldExecute}) })
	}
	return err
}

func delayedNode(t *testing.T, execute, prepare time.Duration) *Node {
	stream := &delayedStream{execute: execute, prepare: prepare}
	stream.pipe = newPipe(stream)
	go stream.pipe.send()
	t.Cleanup(func() { close(stream.pipe.ended) })

	node := new(Node)
	node.pipe.Store(stream.pipe)
	return node
}

func cancelAfter(node *Node, patience time.Duration) {
	ctx, cancel := context.WithCancel(context.Background())
	time.AfterFunc(patience, cancel)
	node.Execute(ctx, time.Now().Add(time.Minute), &pb.ExecuteRequest{})
}

func expireAfter(node *Node, patience time.Duration) {
	node.Execute(context.Background(), time.Now().Add(patience), &pb.ExecuteRequest{})
}

func TestAbandonedOperations(t *testing.T) {
	const ms = time.Millisecond
	// health is checked at once, after 100 ms, and after two more seconds.
	type health [3]string

	for name, c := range map[string]struct {
		execute, prepare time.Duration
		abandon          func(*Node, time.Duration)
		patience         time.Duration
		expected         health
	}{
		"frozen, late cancellation":  {never, never, cancelAfter, time.Second, health{"stalled", "stalled", "stalled"}},
		"frozen, quick cancellation": {never, never, cancelAfter, ms, health{"good", "good", "stalled"}},
		"frozen, deadline":           {never, never, expireAfter, 50 * ms, health{"stalled", "stalled", "stalled"}},
		"frozen, tiny deadline":      {never, never, expireAfter, ms, health{"good", "good", "stalled"}},
		"fast, quick cancellation":   {5 * ms, ms, cancelAfter, ms, health{"good", "good", "good"}},
		"fast, tiny deadline":        {5 * ms, ms, expireAfter, ms, health{"good", "good", "good"}},
		"slow, quick cancellation":   {never, ms, cancelAfter, ms, health{"good", "good", "good"}},
		"slow, late cancellation":    {never, ms, cancelAfter, time.Second, health{"stalled", "failed", "good"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := delayedNode(t, c.execute, c.prepare)
				c.abandon(node, c.patience)

				var found health
				for index, delay := range []time.Duration{0, 100 * ms, 2 * time.Second} {
					time.Sleep(delay)
					found[index] = healthOf(node)
				}
				if found != c.expected {
					t.Errorf("expected %v, found %v", c.expected, found)
				}

				time.Sleep(2 * never)
				if healthOf(node) != "good" || len(node.pipe.Load().slots) > 0 {
					t.Error("the node has answered everything, but is still avoided or has a slot taken")
				}
			})
		})
	}
}

func TestANodeThatAnswersOthersIsNotStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := delayedNode(t, never, 900*time.Millisecond)
		go node.Prepare(t.Context(), time.Now().Add(time.Minute), &pb.PrepareRequest{})
		cancelAfter(node, time.Second)

		if found := healthOf(node); found != "failed" {
			t.Errorf("expected only the short penalty, found %v", found)
		}
	})
}

func TestAFrozenNodeGetsOneProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := delayedNode(t, never, never)
		for range 100 {
			cancelAfter(node, 20*time.Millisecond)
		}

		if probes := len(node.pipe.Load().slots) - 100; probes != 1 {
			t.Errorf("found %d probes", probes)
		}
	})
}

func healthOf(node *Node) string {
	switch {
	case node.Stalled():
		return "stalled"
	case node.JustFailed():
		return "failed"
	}
	return "good"
}
