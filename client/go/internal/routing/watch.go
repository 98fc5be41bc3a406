// Follows the routes on one node at a time, and replaces a node whose routes cannot be trusted.

package routing

import (
	"bytes"
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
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

	isThere := func(id uint32) bool { return current.members[id].Address == address }
	if index := slices.IndexFunc(current.ids, isThere); index >= 0 {
		return current.members[current.ids[index]].Node
	}
	return &transport.Node{Address: address}
}

// follow applies a node's routes until it must be replaced.
func (c *Cluster) follow(source *transport.Node) {
	ctx, cancel := context.WithCancel(c.lifetime)
	defer cancel()
	timer := time.AfterFunc(transport.ConnectTimeout, cancel)
	defer timer.Stop()

	c.tasks.Go(func() {
		for transport.Sleep(ctx, stallCheckInterval) {
			if source.Stalled() {
				cancel()
			}
		}
	})

	wasDoubtful := false
	c.settings.stream(ctx, source.Address, c.view.Load().routes.Region, func(routes *pb.Routes) bool {
		if !mayReplace(routes, c.view.Load().routes) {
			return false
		}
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
