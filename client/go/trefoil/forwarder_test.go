// A TCP forwarder on loopback, which stands in for `ssh -L` and for a firewall.

package trefoil

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
)

// Targets that are no address.
const (
	// drop accepts connections and never answers.
	drop = "drop"
	// refuse closes connections at once.
	refuse = "refuse"
)

// forwarder relays TCP connections until the end of the test.
type forwarder struct {
	address string

	test   context.Context
	mutex  sync.Mutex
	target string
	// run ends with the next restart.
	run  context.Context
	stop func()
}

// forward listens on a free port.
func forward(t testing.TB, target string) *forwarder {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	f := &forwarder{address: listener.Addr().String(), test: t.Context(), stop: func() {}}
	f.restart(target)
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go f.relay(conn)
		}
	}()
	return f
}

// restart closes all connections, and relays later ones to the target.
func (f *forwarder) restart(target string) {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	f.stop()
	f.target = target
	f.run, f.stop = context.WithCancel(f.test)
}

func (f *forwarder) relay(client net.Conn) {
	f.mutex.Lock()
	target, run := f.target, f.run
	f.mutex.Unlock()
	defer client.Close()
	defer context.AfterFunc(run, func() { client.Close() })()

	if target == drop {
		io.Copy(io.Discard, client)
	}
	if target == drop || target == refuse {
		return
	}

	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer server.Close()
	go func() {
		io.Copy(client, server)
		client.Close()
	}()
	io.Copy(server, client)
}
