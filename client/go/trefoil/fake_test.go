// Scripted nodes on loopback, for failures that a real cluster does not produce on demand.

package trefoil

import (
	"net"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"trefoil.example/trefoil.git/client/go/pb"
)

// The statements that the nodes know. Each has one blob marker, which is the partition key except in a scan.
const (
	read      = "SELECT one"
	fullScan  = "SELECT all"
	write     = "UPDATE cell"
	push      = "UPDATE list"
	increment = "UPDATE counter"
)

var key = []byte("k")

type fakeCluster struct {
	nodes    []*fakeNode
	routes   atomic.Pointer[pb.Routes]
	prepares atomic.Int32
	// received has the Execute operations, which the test answers.
	received chan operation
	// feeds has the scripts of the next calls of ReadChanges.
	feeds        chan feed
	feedRequests chan *pb.ChangesRequest
	openFeeds    atomic.Int32
}

type fakeNode struct {
	pb.UnimplementedChangesServer
	pb.UnimplementedDataServer
	pb.UnimplementedRoutingServer
	cluster *fakeCluster
	route   *pb.RouteNode
	server  *grpc.Server
	pipes   atomic.Int32
	// foreign makes it a node of another cluster. It ignores the header trefoil-cluster, so the client must check.
	foreign atomic.Bool
	// addressed has that header of the latest Pipe.
	addressed atomic.Value
}

type operation struct {
	*pb.PipeOperation
	node   *fakeNode
	answer func(*pb.PipeAnswer)
}

func (o operation) succeed(response *pb.ExecuteResponse) {
	o.answer(&pb.PipeAnswer{Result: &pb.PipeAnswer_Executed{Executed: response}})
}

func (o operation) fail(code codes.Code, outcome pb.Outcome) {
	failure := &pb.Error{Code: uint32(code), Detail: &pb.ErrorDetail{Outcome: outcome}}
	o.answer(&pb.PipeAnswer{Result: &pb.PipeAnswer_Error{Error: failure}})
}

// startFake starts a node for each of the regions.
func startFake(t *testing.T, regions ...string) *fakeCluster {
	c := &fakeCluster{received: make(chan operation, 4096)}
	c.feeds = make(chan feed, 16)
	c.feedRequests = make(chan *pb.ChangesRequest, 16)
	for index, region := range regions {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		succeed(t, err)

		route := &pb.RouteNode{Id: uint32(index + 1), Region: region, Address: listener.Addr().String()}
		node := &fakeNode{cluster: c, route: route, server: grpc.NewServer()}
		pb.RegisterChangesServer(node.server, node)
		pb.RegisterDataServer(node.server, node)
		pb.RegisterRoutingServer(node.server, node)
		go node.server.Serve(listener)
		t.Cleanup(node.server.Stop)
		c.nodes = append(c.nodes, node)
	}
	c.publish(1, c.nodes...)
	return c
}

func (c *fakeCluster) publish(epoch uint64, nodes ...*fakeNode) {
	routes := &pb.Routes{ClusterId: []byte{0xab}, Epoch: &pb.Epoch{Index: epoch}}
	for _, node := range nodes {
		routes.Nodes = append(routes.Nodes, node.route)
	}
	c.routes.Store(routes)
}

// connect appends the last node to the endpoints. By default, attempts do not time out.
func (c *fakeCluster) connect(t *testing.T, config Config) *Client {
	config.Endpoints = append(config.Endpoints, c.nodes[len(c.nodes)-1].route.Address)
	config.Timeout = 5 * time.Minute
	client, err := Connect(t.Context(), config)
	succeed(t, err)
	t.Cleanup(client.Close)
	return client
}

func (n *fakeNode) WatchRoutes(request *pb.RoutesRequest, stream pb.Routing_WatchRoutesServer) error {
	for ticks := time.Tick(20 * time.Millisecond); ; <-ticks {
		routes := proto.CloneOf(n.cluster.routes.Load())
		if routes.Region = request.Region; routes.Region == "" {
			routes.Region = n.route.Region
		}
		if n.foreign.Load() {
			routes.ClusterId = []byte{0xcd}
		}
		if err := stream.Send(routes); err != nil {
			return err
		}
	}
}

func (n *fakeNode) Pipe(stream pb.Data_PipeServer) error {
	n.addressed.Store(metadata.ValueFromIncomingContext(stream.Context(), "trefoil-cluster"))
	stream.SendHeader(metadata.MD{})
	n.pipes.Add(1)
	defer n.pipes.Add(-1)

	var sending sync.Mutex
	for {
		request, err := stream.Recv()
		if err != nil {
			return err
		}

		for _, op := range request.Operations {
			answer := func(answer *pb.PipeAnswer) {
				sending.Lock()
				defer sending.Unlock()
				answer.Id = op.Id
				stream.Send(&pb.PipeResponse{Answers: []*pb.PipeAnswer{answer}})
			}
			if op.GetPrepare() == nil {
				n.cluster.received <- operation{op, n, answer}
				continue
			}
			n.cluster.prepares.Add(1)
			answer(&pb.PipeAnswer{Result: &pb.PipeAnswer_Prepared{Prepared: fakeDescription(op.GetPrepare().Text)}})
		}
	}
}

func fakeDescription(text string) *pb.PrepareResponse {
	columns := []*pb.ResultColumn{{Name: "k", Type: scalar(kindBlob)}}
	d := &pb.PrepareResponse{Id: []byte(text), Variables: columns, Columns: columns}
	d.IdempotentWithRequestId = text != increment
	d.Idempotent = text != increment && text != push
	if text != fullScan {
		d.Keyspace = "app"
		d.PartitionKeyIndexes = []uint32{0}
	}
	return d
}

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func failWith(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("expected an error with %q, found %v", text, err)
	}
}

func equal[T any](t *testing.T, found, expected T) {
	t.Helper()
	if !reflect.DeepEqual(found, expected) {
		t.Fatalf("expected %#v, found %#v", expected, found)
	}
}

func until(t *testing.T, description string, holds func() bool) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for ticks := time.Tick(5 * time.Millisecond); !holds(); {
		if (<-ticks).After(deadline) {
			t.Fatalf("timed out waiting until %s", description)
		}
	}
}
