// Follows the routes on one node at a time, and replaces a node whose routes cannot be trusted.

package routing

import (
	"bytes"
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"trefoil.example/trefoil.git/client/go/internal/transport"
	"trefoil.example/trefoil.git/client/go/pb"
)

const (
	// A node sends routes at least every thirty seconds.
	silenceMax = 75 * time.Second
	// How long a node may report that its routes are doubtful.
	doubtMax = 3 * time.Second
	// How often the watched node is checked for a stall.
	stallCheckInterval = time.Second
)

func (c *Cluster) watch() {
	var source *transport.Node
	for retries := 0; transport.Sleep(c.lifetime, transport.Backoff(retries)); retries++ {
		// Every third source is arbitrary, because all known nodes of the region may be stale or gone.
		source = c.view.Load().pick(Target{}, []*transport.Node{source})
		if source == nil || retries%3 == 2 {
			source = c.anySource()
		}

		begun := time.Now()
		c.follow(source)
		if time.Since(begun) > 2*transport.ConnectTimeout {
			retries = -1
		}
	}
}

// anySource returns a node of any region, or an endpoint.
func (c *Cluster) anySource() *transport.Node {
	current := c.view.Load()
	address := c.settings.Endpoints[rand.N(len(c.settings.Endpoints))]
	if nodes := current.routes.Nodes; len(nodes) > 0 && rand.N(2) == 0 {
		address = nodes[rand.N(len(nodes))].Address
	}

	for _, m := range slices.Concat(current.advertised, current.fallbacks) {
		if m.Address == address {
			return m.Node
		}
	}
	return &transport.Node{Address: address}
}

// follow applies a node's routes until it must be replaced.
func (c *Cluster) follow(source *transport.Node) {
	ctx, cancel := context.WithCancel(c.lifetime)
	defer cancel()
	timer := time.AfterFunc(transport.ConnectTimeout, cancel)
	defer timer.Stop()

	var hasAnswered atomic.Bool
	c.tasks.Go(func() {
		for transport.Sleep(ctx, stallCheckInterval) {
			// Behind a tunnel, an advertised address may stay silent until the timer ends the call.
			current := c.view.Load()
			isSilent := !hasAnswered.Load() && !source.Connected()
			if source.Stalled() || isSilent && c.isForwarded(current) && anyConnected(current.fallbacks) {
				cancel()
			}
		}
	})

	wasDoubtful := false
	c.settings.stream(ctx, source.Address, c.view.Load().routes.Region, func(routes *pb.Routes) bool {
		if !mayReplace(routes, c.view.Load().routes) {
			return false
		}
		hasAnswered.Store(true)
		c.apply(routes, source)

		if !routes.Doubtful {
			timer.Reset(silenceMax)
		} else if !wasDoubtful {
			timer.Reset(doubtMax)
		}
		wasDoubtful = routes.Doubtful
		return true
	})
}

func mayReplace(next, known *pb.Routes) bool {
	order := cmp.Or(
		cmp.Compare(next.Epoch.GetGeneration(), known.Epoch.GetGeneration()),
		cmp.Compare(next.Epoch.GetIndex(), known.Epoch.GetIndex()),
	)
	return order >= 0 && next.Region == known.Region && bytes.Equal(next.ClusterId, known.ClusterId)
}
