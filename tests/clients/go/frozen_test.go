// Requests that their callers give up, on three real nodes of which one is frozen.

package main

import (
	"context"
	"errors"
	"testing"
	"time"

	"trefoil.example/trefoil.git/client/go/trefoil"
	"trefoil.example/trefoil.git/client/go/trefoiltest"
)

func TestCancellationsCountAgainstAFrozenNode(t *testing.T) {
	three := trefoiltest.Start(t, trefoiltest.Options{Nodes: 3})
	frozen := three.Nodes[2]
	config := three.Config()
	config.Zone = frozen.Zone
	db := must(trefoil.Connect(t.Context(), config))
	defer db.Close()

	// coordinatorOf cancels a read after a second, without a deadline that the client could see.
	coordinatorOf := func() (node string, hasAnswered bool) {
		ctx, cancel := context.WithCancel(t.Context())
		defer time.AfterFunc(time.Second, cancel).Stop()
		rack, err := trefoil.Get[string](ctx, db, "SELECT rack FROM system.local")
		if failure, ok := errors.AsType[*trefoil.Error](err); ok {
			return failure.Node, false
		}

		for _, node := range three.Nodes {
			if node.Zone == rack {
				return node.GRPC, true
			}
		}
		t.Fatal(rack, err)
		return "", false
	}
	awaitPreferredNode := func() {
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
			if node, hasAnswered := coordinatorOf(); node == frozen.GRPC && hasAnswered {
				return
			}
		}
		t.Fatal("the client does not use the node of its zone")
	}

	awaitPreferredNode()
	three.Pause(t, frozen.ID)
	lost := 0
	for range 10 {
		if node, _ := coordinatorOf(); node == frozen.GRPC {
			lost++
		}
	}

	three.Heal(t, frozen.ID)
	// One is usual. A second can follow if the first was sent late, on a busy machine.
	if lost > 2 {
		t.Errorf("%d of 10 reads went to the frozen node", lost)
	}
	awaitPreferredNode()
}
