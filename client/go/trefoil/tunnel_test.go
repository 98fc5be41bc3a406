// Endpoints that are no advertised address, against scripted nodes behind forwarders.

package trefoil

import (
	"context"
	"iter"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"trefoil.example/trefoil.git/client/go/pb"
)

// advertise publishes a node of the region eu at each address. The first is the only replica of every key.
func (c *fakeCluster) advertise(addresses ...string) {
	routes := proto.CloneOf(c.routes.Load())
	routes.Nodes = nil
	routes.Layouts = []*pb.RouteLayout{{Keyspaces: []string{"app"}, ReplicationFactor: 1, Replicas: []uint32{1}}}
	for index, address := range addresses {
		routes.Nodes = append(routes.Nodes, &pb.RouteNode{Id: uint32(index + 1), Region: "eu", Address: address})
	}
	c.routes.Store(routes)
}

func deadEnds(t *testing.T, target string, count int) (addresses []string) {
	for range count {
		addresses = append(addresses, forward(t, target).address)
	}
	return addresses
}

// startTunnel returns a forwarder to the first node of a cluster whose 72 advertised addresses drop packets.
func startTunnel(t *testing.T, regions ...string) (*fakeCluster, *forwarder) {
	cluster := startFake(t, regions...)
	cluster.advertise(deadEnds(t, drop, 72)...)
	return cluster, forward(t, cluster.nodes[0].route.Address)
}

func connectTo(t *testing.T, config Config, endpoints ...string) *Client {
	t.Helper()
	config.Endpoints = endpoints
	client, err := Connect(t.Context(), config)
	succeed(t, err)
	t.Cleanup(client.Close)
	return client
}

// servingNode runs a read, and returns the node that got it.
func servingNode(t *testing.T, cluster *fakeCluster, client *Client) *fakeNode {
	t.Helper()
	var node *fakeNode
	for done := begin(t.Context(), client, read, key); ; {
		select {
		case op := <-cluster.received:
			node = op.node
			op.succeed(nil)
		case err := <-done:
			succeed(t, err)
			return node
		}
	}
}

// untilRefused waits until reads fail with the text, without reaching a node.
func untilRefused(t *testing.T, client *Client, text string) {
	t.Helper()
	until(t, "requests fail with: "+text, func() bool {
		_, err := client.Exec(t.Context(), fullScan, key, Timeout(50*time.Millisecond))
		return err != nil && strings.Contains(err.Error(), text)
	})
}

func TestATunnelWorksAtOnceWhateverTheAdvertisedAddressesDo(t *testing.T) {
	for _, target := range []string{drop, refuse} {
		cluster := startFake(t, "eu")
		cluster.advertise(deadEnds(t, target, 72)...)
		tunnel := forward(t, cluster.nodes[0].route.Address)

		begun := time.Now()
		client := connectTo(t, Config{}, tunnel.address)
		for range 20 {
			servingNode(t, cluster, client)
		}
		cluster.feeds <- feed{``}
		equal(t, take(t, 1, client.Changes(t.Context(), "app.t", ChangeOptions{}))[0].Node, tunnel.address)

		// The margin is for a busy machine. Waiting for one silent address would take 10 s.
		took := time.Since(begun)
		t.Log(target, took)
		equal(t, took < 3*time.Second, true)
		client.Close()
	}
}

func TestATunnelRestartRepeatsNoIncrementAndEndsNoStream(t *testing.T) {
	cluster, tunnel := startTunnel(t, "eu")
	client := connectTo(t, Config{}, tunnel.address)
	cluster.feeds <- feed{`cursor: "1"`}
	cluster.feeds <- feed{`cursor: "2"`}
	next, stop := iter.Pull2(client.Changes(t.Context(), "app.t", ChangeOptions{}))
	defer stop()
	next()

	done := begin(t.Context(), client, increment, key)
	<-cluster.received
	tunnel.restart(refuse)
	expectError(t, <-done, codes.Unavailable, unknown)

	routes := proto.CloneOf(cluster.routes.Load())
	routes.CatchUpEndUs = 7
	cluster.routes.Store(routes)
	done = begin(t.Context(), client, increment, key)
	restarted := time.Now()
	tunnel.restart(cluster.nodes[0].route.Address)
	(<-cluster.received).succeed(nil)
	succeed(t, <-done)

	batch, err, _ := next()
	succeed(t, err)
	equal(t, string(batch.Cursor), "2")
	until(t, "the new routes arrive", func() bool { return client.cluster.CatchUpEnd() == 7 })
	equal(t, time.Since(restarted) < 8*time.Second, true)
	equal(t, len(cluster.received), 0)
}

func TestAdvertisedAddressesArePreferredWheneverTheyWork(t *testing.T) {
	cluster := startFake(t, "eu", "eu", "eu")
	replica, other, balanced := cluster.nodes[0], cluster.nodes[1], cluster.nodes[2]
	toReplica := forward(t, replica.route.Address)
	toOther := forward(t, other.route.Address)
	cluster.advertise(toReplica.address, toOther.address)
	client := connectTo(t, Config{}, balanced.route.Address)
	until(t, "the replica serves", func() bool { return servingNode(t, cluster, client) == replica })

	toReplica.restart(refuse)
	toOther.restart(refuse)
	until(t, "the endpoint serves", func() bool { return servingNode(t, cluster, client) == balanced })
	done := begin(t.Context(), client, increment, key)
	running := <-cluster.received

	toReplica.restart(replica.route.Address)
	toOther.restart(other.route.Address)
	// After a failed request, the other node is preferred for a second.
	inARow := 0
	until(t, "only the replica serves", func() bool {
		if inARow++; servingNode(t, cluster, client) != replica {
			inARow = 0
		}
		return inARow >= 20 && other.pipes.Load() == 1
	})
	cluster.feeds <- feed{``}
	equal(t, take(t, 1, client.Changes(t.Context(), "app.t", ChangeOptions{Parts: 2}))[0].Node, toReplica.address)

	running.succeed(nil)
	succeed(t, <-done)

	// This time the endpoint is already connected.
	toReplica.restart(refuse)
	toOther.restart(refuse)
	until(t, "the client depends on the endpoint", func() bool { return client.cluster.Size() == 1 })
	cluster.feeds <- feed{``}
	equal(t, take(t, 1, client.Changes(t.Context(), "app.t", ChangeOptions{}))[0].Node, balanced.route.Address)
}

func TestAnEndpointInAnotherRegionOrClusterGetsNoRequest(t *testing.T) {
	cluster, tunnel := startTunnel(t, "eu", "us", "eu")
	local, remote, restored := cluster.nodes[0], cluster.nodes[1], cluster.nodes[2]
	restored.foreign.Store(true)
	client := connectTo(t, Config{Region: "eu"}, remote.route.Address, tunnel.address)
	equal(t, servingNode(t, cluster, client), local)

	client = connectTo(t, Config{}, tunnel.address)
	for node, text := range map[*fakeNode]string{remote: "leads to the region us", restored: "another cluster"} {
		tunnel.restart(node.route.Address)
		untilRefused(t, client, text)
		failWith(t, lastError(client.Changes(t.Context(), "app.t", ChangeOptions{RetryTimeout: 1})), text)
		equal(t, len(cluster.feedRequests), 0)
	}
	for len(cluster.received) > 0 {
		equal(t, (<-cluster.received).node, local)
	}
}

// The client refuses to send the password to the advertised address, but that must not end a request or a stream.
func TestAPlaintextPasswordWorksThroughALocalTunnel(t *testing.T) {
	cluster := startFake(t, "eu")
	cluster.advertise("db.invalid:9440")
	tunnel := forward(t, cluster.nodes[0].route.Address)
	dial := func(_ context.Context, address string) (net.Conn, error) {
		if address != tunnel.address {
			t.Errorf("dialed %s", address)
		}
		return net.Dial("tcp", tunnel.address)
	}
	config := Config{User: "app", Password: "secret", DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)}}
	client := connectTo(t, config, tunnel.address)

	tunnel.restart(refuse)
	untilRefused(t, client, "("+tunnel.address+": ")
	_, err := client.Exec(t.Context(), read, key, Timeout(50*time.Millisecond))
	expectError(t, err, codes.Unavailable, notApplied)
	failWith(t, lastError(client.Changes(t.Context(), "app.t", ChangeOptions{RetryTimeout: 1})), "did not recover")

	tunnel.restart(cluster.nodes[0].route.Address)
	servingNode(t, cluster, client)
}
