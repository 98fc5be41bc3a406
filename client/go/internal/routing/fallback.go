// Falls back on the endpoints while no advertised address of the region is connected, as behind a forwarded port. The
// node there coordinates requests for any key.

package routing

import (
	"context"
	"slices"
	"time"

	"trefoil.example/trefoil.git/client/go/internal/transport"
	"trefoil.example/trefoil.git/client/go/pb"
)

const (
	// The advertised addresses have this head start on the endpoints, unless they all fail earlier.
	advertisedHeadStart = 250 * time.Millisecond
	// An endpoint that is not needed is checked after every change, and at least this often.
	standbyCheckInterval = time.Hour
)

// startEndpoint keeps an endpoint connected while it is needed. Afterwards its connection stays open, because closing
// it would leave the outcome of running writes unknown.
func (c *Cluster) startEndpoint(node *transport.Node) {
	isNeeded := func() bool {
		current := c.view.Load()
		isThis := func(m *member) bool { return m.Node == node }
		return !current.isDirect() && slices.ContainsFunc(current.fallbacks, isThis)
	}
	isDecided := func() bool { return !isNeeded() || c.forwarded.Load() || haveAllFailed(c.view.Load().advertised) }

	node.StandBy = func(ctx context.Context) {
		for ctx.Err() == nil {
			c.await(ctx, time.Now().Add(standbyCheckInterval), isNeeded)
			c.await(ctx, time.Now().Add(advertisedHeadStart), isDecided)
			if isNeeded() {
				return
			}
		}
	}
	c.tasks.Go(func() { node.Run(c.lifetime, c.noteConnections) })
}

// noteConnections is called when a connection or the view changes.
func (c *Cluster) noteConnections() {
	c.noting.Lock()
	defer c.noting.Unlock()

	if current := c.view.Load(); current.isDirect() {
		c.forwarded.Store(false)
	} else if anyConnected(current.fallbacks) {
		c.forwarded.Store(true)
	}
	c.notify()
}

// fallbacks returns the endpoints that no node advertises, given the routes that source has sent.
func (c *Cluster) fallbacks(routes *pb.Routes, source *transport.Node) (fallbacks []*member) {
	for _, endpoint := range c.endpoints {
		isThere := func(node *pb.RouteNode) bool { return node.Address == endpoint.Address }
		if !slices.ContainsFunc(routes.Nodes, isThere) {
			fallbacks = append(fallbacks, &member{Node: endpoint, avoid: routes.Doubtful && endpoint == source})
		}
	}
	return fallbacks
}

// isForwarded reports whether the client depends on its endpoints. That includes the time in which a tunnel restarts.
func (c *Cluster) isForwarded(v *view) bool {
	return c.forwarded.Load() && len(v.fallbacks) > 0 && !v.isDirect()
}

// candidates returns the nodes on which the client depends, connected or not.
func (c *Cluster) candidates(v *view) []*member {
	if c.isForwarded(v) {
		return v.fallbacks
	}
	return v.advertised
}

// isDirect reports whether an advertised address is connected.
func (v *view) isDirect() bool { return anyConnected(v.advertised) }

func anyConnected(members []*member) bool { return slices.ContainsFunc(members, (*member).Connected) }

func haveAllFailed(members []*member) bool {
	return !slices.ContainsFunc(members, func(m *member) bool { return m.ConnectFailure() == nil })
}
