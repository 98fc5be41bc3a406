// Chooses the node for an attempt, from an immutable view of the client's region.

package routing

import (
	"math"
	"math/rand/v2"
	"slices"

	"trefoil.example/trefoil.git/client/go/internal/transport"
	"trefoil.example/trefoil.git/client/go/pb"
)

// The node with the lowest sum of these costs is chosen.
const (
	costOtherZone = 1 << iota
	costNoReplica
	costJustFailed
	costTried
	costUnhealthy
)

// Target is the partition of a request. Its keyspace is empty if the partition is unknown.
type Target struct {
	Keyspace string
	Token    int64
}

type member struct {
	*transport.Node
	stop   func()
	inZone bool
	avoid  bool
}

type view struct {
	routes  *pb.Routes
	members map[uint32]*member
	layouts map[string]*pb.RouteLayout
	// advertised has the members in the order of their IDs.
	advertised []*member
	// fallbacks has the endpoints that are no advertised address.
	fallbacks []*member
}

// pick returns the best connected node, or nil. Equal nodes share the load.
func (v *view) pick(target Target, tried []*transport.Node) *transport.Node {
	var best *transport.Node
	lowest := math.MaxInt
	equals := 0

	consider := func(m *member, base int) {
		if m == nil || !m.Connected() {
			return
		}

		cost := base + m.cost(tried)
		if cost < lowest {
			lowest = cost
			equals = 0
		}
		if cost == lowest {
			if equals++; rand.N(equals) == 0 {
				best = m.Node
			}
		}
	}

	for _, id := range v.replicas(target) {
		consider(v.members[id], 0)
	}
	if lowest >= costNoReplica {
		for _, m := range v.advertised {
			consider(m, costNoReplica)
		}
	}
	if best == nil {
		for _, m := range v.fallbacks {
			consider(m, costNoReplica)
		}
	}
	return best
}

// pickForStream gives the parts of a stream the healthy nodes in turn. A whole stream prefers the client's zone.
func pickForStream(members []*member, part, parts int, tried []*transport.Node) *transport.Node {
	members = prefer(members, func(m *member) bool { return !slices.Contains(tried, m.Node) })
	members = prefer(members, func(m *member) bool { return !m.avoid && !m.Stalled() && m.ConnectFailure() == nil })
	if parts <= 1 {
		members = prefer(members, func(m *member) bool { return m.inZone })
		part = rand.Int()
	}

	if len(members) == 0 {
		return nil
	}
	return members[part%len(members)].Node
}

// prefer returns the members for which a condition holds, or all if there are none.
func prefer(members []*member, holds func(*member) bool) []*member {
	if kept := slices.DeleteFunc(slices.Clone(members), func(m *member) bool { return !holds(m) }); len(kept) > 0 {
		return kept
	}
	return members
}

func (m *member) cost(tried []*transport.Node) (cost int) {
	if !m.inZone {
		cost += costOtherZone
	}
	if m.JustFailed() {
		cost += costJustFailed
	}
	if slices.Contains(tried, m.Node) {
		cost += costTried
	}
	if m.avoid || m.Stalled() {
		cost += costUnhealthy
	}
	return cost
}

func (v *view) replicas(target Target) []uint32 {
	layout := v.layouts[target.Keyspace]
	if layout == nil || v.routes.VnodeBits > 32 {
		return nil
	}

	vnode := uint64(target.Token^math.MinInt64) >> (64 - v.routes.VnodeBits)
	factor := uint64(layout.ReplicationFactor)
	if (vnode+1)*factor > uint64(len(layout.Replicas)) {
		return nil
	}
	return layout.Replicas[vnode*factor:][:factor]
}
