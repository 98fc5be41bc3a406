// Real nodes behind a forwarded port.

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"trefoil.example/trefoil.git/client/go/trefoil"
	"trefoil.example/trefoil.git/client/go/trefoiltest"
)

func listen(t *testing.T) net.Listener {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	return listener
}

// forward returns the address of a TCP forwarder. Each connection goes to the target of its time.
func forward(t *testing.T, target *atomic.Value) string {
	listener := listen(t)
	relay := func(to, from net.Conn) {
		io.Copy(to, from)
		to.Close()
	}

	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			server, err := net.Dial("tcp", target.Load().(string))
			if err != nil {
				client.Close()
				continue
			}
			go relay(client, server)
			go relay(server, client)
		}
	}()
	return listener.Addr().String()
}

// redirect makes a client reach another address when it dials the advertised one.
func redirect(advertised, actual string) []grpc.DialOption {
	return []grpc.DialOption{grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
		if address == advertised {
			address = actual
		}
		return net.Dial("tcp", address)
	})}
}

func TestTLSAndALoginWorkThroughATunnel(t *testing.T) {
	ctx := t.Context()
	secure := trefoiltest.Start(t, trefoiltest.Options{TLS: true, Schema: []string{"testdata/schema.cql"}})
	var target atomic.Value
	target.Store(secure.Nodes[0].GRPC)
	config := secure.Config()
	config.Endpoints = []string{forward(t, &target)}
	config.DialOptions = redirect(secure.Nodes[0].GRPC, listen(t).Addr().String())

	admin := must(trefoil.Connect(ctx, config))
	defer admin.Close()
	must(admin.Exec(ctx, "CREATE ROLE app WITH LOGIN = true AND SUPERUSER = true AND PASSWORD = 'first password'"))
	must(admin.Exec(ctx, "CREATE TABLE app.counts (k int PRIMARY KEY, n counter)"))
	must(admin.Exec(ctx, "CREATE TABLE app.followed (k int PRIMARY KEY) WITH changes_kept_s = 60"))

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(secure.TLSDir + "/ca.crt")))
	config.TLSDir, config.TLS = "", &tls.Config{RootCAs: roots}
	config.User, config.Password = "app", "first password"
	db := must(trefoil.Connect(ctx, config))
	defer db.Close()

	must(db.Exec(ctx, "UPDATE app.counts SET n = n + 1 WHERE k = 1"))
	equal(t, must(trefoil.Get[int](ctx, db, "SELECT n FROM app.counts WHERE k = 1")), 1)
	equal(t, must(db.Exec(ctx, "INSERT INTO app.followed (k) VALUES (1) IF NOT EXISTS")).Applied, true)
	for batch, err := range db.Changes(ctx, "app.followed", trefoil.ChangeOptions{}) {
		if equal(t, must(batch, err).Node, config.Endpoints[0]); len(batch.Events) > 0 {
			break
		}
	}

	// The endpoint's refusal ends a request, although the advertised address is only silent.
	must(db.Exec(ctx, "ALTER ROLE app WITH PASSWORD = 'second password'"))
	var err error
	for err == nil {
		_, err = db.Exec(ctx, "SELECT key FROM system.local")
	}
	equal(t, classify(err), "unauthenticated")
}

// Like a restored cluster, the second one has the same tables and another ID.
func TestAnotherClusterAtTheOldAddressIsRefused(t *testing.T) {
	ctx := t.Context()
	old := trefoiltest.Start(t, trefoiltest.Options{Schema: []string{"testdata/schema.cql"}})
	var target atomic.Value
	target.Store(old.Nodes[0].GRPC)
	tunnel := forward(t, &target)

	var clients []*trefoil.Client
	for _, config := range []trefoil.Config{
		{Endpoints: old.Endpoints, DialOptions: redirect(old.Nodes[0].GRPC, tunnel)},
		{Endpoints: []string{tunnel}, DialOptions: redirect(old.Nodes[0].GRPC, listen(t).Addr().String())},
	} {
		db := must(trefoil.Connect(ctx, config))
		defer db.Close()
		must(db.Exec(ctx, "INSERT INTO app.events (k, n) VALUES (89, 1)"))
		clients = append(clients, db)
	}

	target.Store(cluster.Nodes[0].GRPC)
	old.Kill(t, 1)
	for _, db := range clients {
		// The read comes first, because a write on the dying connection would have an unknown outcome.
		for _, cql := range []string{"SELECT n FROM app.events", "INSERT INTO app.events (k, n) VALUES (89, 2)"} {
			failWith(t, errorOf(db.Exec(ctx, cql, trefoil.Timeout(2*time.Second))), "belongs to another cluster")
		}
	}
	equal(t, must(trefoil.Get[int](ctx, cluster.Connect(t), "SELECT count(*) FROM app.events WHERE k = 89")), 0)
}
