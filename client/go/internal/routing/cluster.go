// Package routing discovers the nodes of the client's region, and chooses among them.
package routing

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"trefoil.example/trefoil.git/client/go/internal/transport"
	"trefoil.example/trefoil.git/client/go/pb"
)

// How long a new client waits for the other nodes, once one is connected.
const settleWaitMax = time.Second

// Settings say how to find a cluster, and where the client is.
type Settings struct {
	Dialer       *transport.Dialer
	Endpoints    []string
	Region, Zone string
}

// Cluster holds the current routes, and a connection to each node of the region.
type Cluster struct {
	settings Settings
	lifetime context.Context
	stop     func()
	tasks    sync.WaitGroup
	view     atomic.Pointer[view]
	// changed is closed and replaced when a connection or the view changes.
	changed atomic.Pointer[chan struct{}]
}

// Connect returns once a node of the region is connected.
func Connect(ctx context.Context, deadline time.Time, settings Settings) (*Cluster, *transport.Failure) {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	routes, failure := settings.discover(ctx)
	if failure != nil {
		return nil, failure
	}

	c := &Cluster{settings: settings}
	c.lifetime, c.stop = context.WithCancel(context.Background())
	c.changed.Store(new(make(chan struct{})))
	c.view.Store(&view{})
	c.apply(routes, nil)
	c.tasks.Go(c.watch)

	if _, failure := c.Pick(ctx, deadline, Target{}, nil); failure != nil {
		c.Close()
		failure.Message += "; the client must be able to connect to the addresses that the nodes advertise"
		return nil, failure
	}

	settled := time.Now().Add(settleWaitMax)
	for _, m := range c.view.Load().members {
		c.await(ctx, settled, func() bool { return m.avoid || m.Connected() || m.ConnectFailure() != nil })
	}
	return c, nil
}

// Close closes all connections, and waits for their goroutines.
func (c *Cluster) Close() {
	c.stop()
	c.tasks.Wait()
}

// Lifetime ends with Close.
func (c *Cluster) Lifetime() context.Context { return c.lifetime }

// Size returns the number of nodes in the region.
func (c *Cluster) Size() int { return len(c.view.Load().ids) }

// CatchUpEnd returns Routes.catch_up_end_us.
func (c *Cluster) CatchUpEnd() int64 { return c.view.Load().routes.CatchUpEndUs }

// Pick returns the node for the next attempt. If none is connected it waits, unless all refuse the client.
func (c *Cluster) Pick(
	ctx context.Context, deadline time.Time, target Target, tried []*transport.Node,
) (node *transport.Node, failure *transport.Failure) {
	c.await(ctx, deadline, func() bool {
		current := c.view.Load()
		failure = nil
		if node = current.pick(target, tried); node == nil {
			failure = current.unreachable()
		}
		return failure == nil || !failure.Transient()
	})
	return node, failure
}

// PickForStream returns the best untried node for a change stream, connected or not, or nil if the region has none.
func (c *Cluster) PickForStream(part, parts int, tried []*transport.Node) *transport.Node {
	return c.view.Load().pickForStream(part, parts, tried)
}

// unreachable explains why no node is connected.
func (v *view) unreachable() *transport.Failure {
	failure := transport.Failf(codes.Unavailable, "no node of the region %s is connected", v.routes.Region)
	reason := ""
	refusals := 0
	for _, id := range v.ids {
		if cause := v.members[id].ConnectFailure(); cause != nil {
			reason = " (" + v.members[id].Address + ": " + cause.Message + ")"
			if !cause.Transient() {
				refusals++
			}
			if refusals == len(v.ids) {
				failure.Code = cause.Code
			}
		}
	}
	failure.Message += reason
	return failure
}

// await checks a condition after every change, until it holds or the time is up.
func (c *Cluster) await(ctx context.Context, deadline time.Time, holds func() bool) {
	for changed := c.changed.Load(); !holds(); changed = c.changed.Load() {
		select {
		case <-*changed:
			continue
		case <-time.After(time.Until(deadline)):
		case <-ctx.Done():
		case <-c.lifetime.Done():
		}
		return
	}
}

func (c *Cluster) notify() {
	close(*c.changed.Swap(new(make(chan struct{}))))
}

// apply installs the routes that source, which may be nil, has sent. It connects new nodes and closes removed ones.
func (c *Cluster) apply(routes *pb.Routes, source *transport.Node) {
	old := c.view.Load()
	routes.CatchUpEndUs = max(routes.CatchUpEndUs, old.routes.GetCatchUpEndUs())
	next := &view{routes: routes, members: map[uint32]*member{}, layouts: map[string]*pb.RouteLayout{}}
	for _, layout := range routes.Layouts {
		for _, keyspace := range layout.Keyspaces {
			next.layouts[keyspace] = layout
		}
	}

	for _, node := range routes.Nodes {
		if node.Region != routes.Region || next.members[node.Id] != nil {
			continue
		}

		var m member
		if known := old.members[node.Id]; known != nil && known.Address == node.Address {
			m = *known
		} else {
			m = c.start(node.Address, routes.ClusterId)
		}
		m.inZone = node.Zone == c.settings.Zone
		m.avoid = node.Avoid
		// A node that is cut off reports all the others as down.
		if routes.Doubtful {
			m.avoid = m.Node == source
		}
		next.ids = append(next.ids, node.Id)
		next.members[node.Id] = &m
	}
	c.view.Store(next)
	c.notify()

	for id, m := range old.members {
		if kept := next.members[id]; kept == nil || kept.Node != m.Node {
			m.stop()
		}
	}
}

func (c *Cluster) start(address string, cluster []byte) member {
	ctx, stop := context.WithCancel(c.lifetime)
	node := &transport.Node{Address: address, Cluster: cluster, Dialer: c.settings.Dialer}
	c.tasks.Go(func() { node.Run(ctx, c.notify) })
	return member{Node: node, stop: stop}
}
