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
	ids     []uint32
	members map[uint32]*member
	layouts map[string]*pb.RouteLayout
}

// pick returns the best connected node, or nil. Equal nodes share the load.
func (v *view) pick(target Target, tried []*transport.Node) *transport.Node {
	var best *transport.Node
	lowest := math.MaxInt
	equals := 0

	consider := func(ids []uint32, base int) {
		for _, id := range ids {
			m := v.members[id]
			if m == nil || !m.Connected() {
				continue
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
	}

	consider(v.replicas(target), 0)
	if lowest >= costNoReplica {
		consider(v.ids, costNoReplica)
	}
	return best
}

// pickForStream gives the parts of a stream the healthy nodes in turn. A whole stream prefers the client's zone.
func (v *view) pickForStream(part, parts int, tried []*transport.Node) *transport.Node {
	ids := v.ids
	prefer := func(holds func(*member) bool) {
		kept := slices.DeleteFunc(slices.Clone(ids), func(id uint32) bool { return !holds(v.members[id]) })
		if len(kept) > 0 {
			ids = kept
		}
	}

	prefer(func(m *member) bool { return !slices.Contains(tried, m.Node) })
	prefer(func(m *member) bool { return !m.avoid && !m.Stalled() && m.ConnectFailure() == nil })
	if parts <= 1 {
		prefer(func(m *member) bool { return m.inZone })
		part = rand.Int()
	}

	if len(ids) == 0 {
		return nil
	}
	return v.members[ids[part%len(ids)]].Node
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
