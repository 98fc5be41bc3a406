// Discovery, limits and damaged responses, against scripted nodes.

package trefoil

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"runtime/pprof"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"trefoil.example/trefoil.git/client/go/internal/transport"
	"trefoil.example/trefoil.git/client/go/pb"
)

func TestManyRequestsShareOnePrepareAndBoundedMessages(t *testing.T) {
	cluster := startFake(t, "eu")
	client := cluster.connect(t, Config{})

	// Together they exceed the 4 MiB that the node accepts in one message.
	var requests []<-chan error
	for range 2000 {
		requests = append(requests, begin(t.Context(), client, increment, make([]byte, 8<<10)))
	}
	until(t, "the node's slots are taken", func() bool { return len(cluster.received) >= transport.InFlightMax })

	_, err := client.Exec(t.Context(), increment, key, Timeout(100*time.Millisecond))
	failWith(t, err, "deadline exceeded")
	equal(t, len(cluster.received), transport.InFlightMax)
	_, err = client.Exec(t.Context(), increment, make([]byte, 20<<20))
	expectError(t, err, codes.OutOfRange, notApplied)

	for range requests {
		(<-cluster.received).succeed(nil)
	}
	for _, done := range requests {
		succeed(t, <-done)
	}
	equal(t, cluster.prepares.Load(), 1)
}

func TestTheCacheIsBounded(t *testing.T) {
	for size, expected := range map[int]int{1: cachedStatementsMax, cachedBytesMax / 4: 4} {
		var cache statementCache
		for n := range 3 * cachedStatementsMax {
			cache.put(fmt.Sprint(n/2), &description{bytes: size})
		}
		equal(t, len(cache.entries), expected)
	}
}

func TestADescriptionWithOutdatedColumnsIsReplaced(t *testing.T) {
	cluster := startFake(t, "eu")
	client := cluster.connect(t, Config{})

	var prepares []int32
	for _, columns := range [][]*pb.ResultColumn{fakeDescription(read).Columns, {{Name: "k", Type: intType}}, nil} {
		done := begin(t.Context(), client, read, key)
		(<-cluster.received).succeed(&pb.ExecuteResponse{Columns: columns})
		succeed(t, <-done)
		prepares = append(prepares, cluster.prepares.Load())
	}
	equal(t, prepares, []int32{1, 1, 2})
}

func TestTheClientOutlivesItsEndpointsAndLeavesNoGoroutines(t *testing.T) {
	cluster := startFake(t, "eu", "eu", "eu")
	cluster.publish(1, cluster.nodes[1:]...)
	client := cluster.connect(t, Config{})

	cluster.nodes[2].server.Stop()
	cluster.publish(2, cluster.nodes[0])
	until(t, "only the new node is connected", func() bool {
		return cluster.nodes[0].pipes.Load() == 1 && cluster.nodes[1].pipes.Load() == 0
	})

	client.Close()
	until(t, "the client's goroutines have ended", func() bool {
		var stacks strings.Builder
		pprof.Lookup("goroutine").WriteTo(&stacks, 2)
		has := func(name string) bool { return strings.Contains(stacks.String(), name) }
		return !has("client/go/internal/") && !has("http2Client") && !has("CallbackSerializer")
	})
}

func TestTheRegionIsThatOfTheFirstEndpointEvenIfItIsDown(t *testing.T) {
	cluster := startFake(t, "eu", "eu", "us")
	down := cluster.nodes[0].route.Address
	cluster.nodes[0].server.Stop()

	begin(t.Context(), cluster.connect(t, Config{Endpoints: []string{down}}), read, key)
	equal(t, (<-cluster.received).node.route.Region, "eu")
	equal(t, cluster.nodes[2].pipes.Load(), 0)

	cluster.publish(2, cluster.nodes[1:]...)
	_, err := Connect(t.Context(), Config{Endpoints: []string{down, cluster.nodes[2].route.Address}})
	failWith(t, err, "set Config.Region")
}

func TestInvalidSettings(t *testing.T) {
	endpoints := []string{startFake(t, "eu").nodes[0].route.Address}
	for problem, config := range map[string]Config{
		"is empty":              {},
		"must be one host:port": {Endpoints: []string{"http://" + endpoints[0]}},
		"needs Config.User":     {Endpoints: endpoints, Password: "secret"},
		"has no ca.crt":         {Endpoints: endpoints, TLSDir: t.TempDir()},
	} {
		_, err := Connect(t.Context(), config)
		failWith(t, err, problem)
		equal(t, strings.Contains(fmt.Sprintf("%+v %#v", config, &config), "secret"), false)
	}

	// The name is never looked up, because the dialer always reaches the scripted node.
	dial := func(context.Context, string) (net.Conn, error) { return net.Dial("tcp", endpoints[0]) }
	config := Config{Endpoints: []string{"db.invalid:9440"}, User: "app", Password: "secret"}
	config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(dial)}
	_, err := Connect(t.Context(), config)
	failWith(t, err, "refusing to send a password without TLS")
}

func TestAnotherClusterAtAnAdvertisedAddressGetsNoRequest(t *testing.T) {
	cluster := startFake(t, "eu", "eu")
	tunnel, advertised := cluster.nodes[1], cluster.nodes[0]
	cluster.publish(1, advertised)
	advertised.foreign.Store(true)

	client := cluster.connect(t, Config{})
	until(t, "the other cluster was tried", func() bool { return advertised.addressed.Load() != nil })
	equal(t, servingNode(t, cluster, client), tunnel)
	equal(t, advertised.addressed.Load().([]string), []string{"ab"})

	// These calls have connections of their own.
	node := transport.Node{Address: advertised.route.Address, Cluster: []byte{0xab}, Dialer: &transport.Dialer{}}

	_, failure := node.ExecuteAlone(t.Context(), time.Now().Add(time.Minute), &pb.ExecuteRequest{})
	equal(t, strings.Contains(failure.Message, "another cluster") && !failure.Sent, true)

	cluster.feeds <- feed{`cursor: "1"`}
	failure = node.ReadChanges(t.Context(), &pb.ChangesRequest{}, time.Minute, func(*pb.ChangeBatch) bool {
		t.Error("a batch of the other cluster was delivered")
		return false
	})
	equal(t, strings.Contains(failure.Message, "another cluster"), true)
}

func TestDamagedResponsesAreErrors(t *testing.T) {
	cluster := startFake(t, "eu")
	client := cluster.connect(t, Config{})
	intact, err := proto.Marshal(&pb.ExecuteResponse{
		Columns: []*pb.ResultColumn{{Name: "[applied]", Type: scalar(kindBoolean)}, {Name: "s", Type: setType}},
		Rows:    []*pb.ResultRow{{Values: []*pb.Value{{Kind: &pb.Value_Raw{Raw: []byte{0}}}, nullValue}}},
	})
	succeed(t, err)

	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		done := begin(t.Context(), client, increment, key)
		raw := damaged(random, intact)
		response := new(pb.ExecuteResponse)
		response.ProtoReflect().SetUnknown(raw)
		(<-cluster.received).succeed(response)

		if err := <-done; err != nil || len(raw) > len(intact) {
			expectError(t, err, codes.Internal, unknown)
		}
	}
}
