// Package routing discovers the nodes of the client's region, and chooses among them.
package routing

import (
	"context"
	"slices"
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

	endpoints []*transport.Node
	// forwarded is set while only endpoints are connected. It keeps its value while nothing is.
	forwarded atomic.Bool
	// noting orders the updates of forwarded.
	noting sync.Mutex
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
	for _, address := range settings.Endpoints {
		c.endpoints = append(c.endpoints, &transport.Node{
			Address: address, Cluster: routes.ClusterId, Region: routes.Region, Dialer: settings.Dialer,
		})
	}
	c.apply(routes, nil)
	for _, node := range c.endpoints {
		c.startEndpoint(node)
	}
	c.tasks.Go(c.watch)

	if _, failure := c.Pick(ctx, deadline, Target{}, nil); failure != nil {
		c.Close()
		failure.Message += "; the client must reach a node of its region, at an endpoint or an advertised address"
		return nil, failure
	}

	if !c.view.Load().isDirect() {
		return c, nil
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

// Size returns the number of nodes in the region, or of endpoints while the client depends on those.
func (c *Cluster) Size() int { return len(c.candidates(c.view.Load())) }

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
			failure = c.unreachable(current)
		}
		return failure == nil || !failure.Transient()
	})
	return node, failure
}

// PickForStream returns the best untried node for a change stream, connected or not, or nil if the region has none.
func (c *Cluster) PickForStream(part, parts int, tried []*transport.Node) *transport.Node {
	current := c.view.Load()
	if c.isForwarded(current) {
		return pickForStream(prefer(current.fallbacks, (*member).Connected), part, parts, tried)
	}
	return pickForStream(current.advertised, part, parts, tried)
}

// unreachable explains why no node is connected. The failure is lasting once all candidates refuse the client, and
// every endpoint has been tried.
func (c *Cluster) unreachable(v *view) *transport.Failure {
	failure := transport.Failf(codes.Unavailable, "no node of the region %s is connected", v.routes.Region)
	failure.Message += lastReason(v.advertised)
	for index := range v.fallbacks {
		failure.Message += lastReason(v.fallbacks[index : index+1])
	}

	code := codes.Unavailable
	for _, m := range c.candidates(v) {
		cause := m.ConnectFailure()
		if cause == nil || cause.Transient() {
			return failure
		}
		code = cause.Code
	}
	if haveAllFailed(v.fallbacks) {
		failure.Code = code
	}
	return failure
}

func lastReason(members []*member) string {
	for _, m := range slices.Backward(members) {
		if cause := m.ConnectFailure(); cause != nil {
			return " (" + m.Address + ": " + cause.Message + ")"
		}
	}
	return ""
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
		next.advertised = append(next.advertised, &m)
		next.members[node.Id] = &m
	}
	next.fallbacks = c.fallbacks(routes, source)
	c.view.Store(next)
	c.noteConnections()

	for id, m := range old.members {
		if kept := next.members[id]; kept == nil || kept.Node != m.Node {
			m.stop()
		}
	}
}

func (c *Cluster) start(address string, cluster []byte) member {
	ctx, stop := context.WithCancel(c.lifetime)
	node := &transport.Node{Address: address, Cluster: cluster, Dialer: c.settings.Dialer}
	c.tasks.Go(func() { node.Run(ctx, c.noteConnections) })
	return member{Node: node, stop: stop}
}
