// Makes sure that a connection leads to the client's cluster. Behind a tunnel or after a restore, a node of another
// cluster may listen at an address that this one advertises. An endpoint may also lead to another region.

package transport

import (
	"bytes"
	"context"
	"encoding/hex"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"trefoil.example/trefoil.git/client/go/pb"
)

// A node refuses a call whose header names another cluster, and otherwise repeats the header in its response.
const clusterHeader = "trefoil-cluster"

var errOtherCluster = status.Error(codes.Unavailable, "this address belongs to another cluster; check the addresses "+
	"that the nodes advertise, or reconnect if the cluster was replaced")

// addressed returns the context for the calls to this node.
func (n *Node) addressed(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, clusterHeader, hex.EncodeToString(n.Cluster))
}

// confirm waits for the response headers of a stream, so that nothing is sent to a node that is paused or refuses the
// call, and then checks the node's cluster and region.
func (n *Node) confirm(ctx context.Context, conn *grpc.ClientConn, stream grpc.ClientStream) error {
	headers, _ := stream.Header()
	switch {
	case headers == nil:
		// The stream has ended, so this decodes nothing.
		return stream.RecvMsg(new([]byte))
	case len(headers.Get(clusterHeader)) > 0 && n.Region == "":
		return nil
	}
	return n.checkIdentity(ctx, conn)
}

// checkIdentity asks for routes without naming a region, so that the node reports its own.
func (n *Node) checkIdentity(ctx context.Context, conn *grpc.ClientConn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	stream, err := pb.NewRoutingClient(conn).WatchRoutes(ctx, &pb.RoutesRequest{})
	if err != nil {
		return err
	}
	routes, err := stream.Recv()
	switch {
	case err != nil:
		return err
	case !bytes.Equal(routes.ClusterId, n.Cluster):
		return errOtherCluster
	case n.Region != "" && routes.Region != n.Region:
		return status.Errorf(codes.Unavailable, "this endpoint leads to the region %s; use one in %s, or change "+
			"Config.Region", routes.Region, n.Region)
	}
	return nil
}
